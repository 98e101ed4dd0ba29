// The promises that steps give a handler, and how they postpone its job without running its catch blocks.
"use strict";
const { Snooze } = require("./handler.js");

/**
 * A promise that knows whether the handler awaits it. It may stay without an await, because the attempt learns of
 * its failure anyway.
 * @extends {Promise<any>}
 */
class StepPromise extends Promise {
  isAwaited = false;
  onAwait = () => {};
  /** @type {(error: unknown) => void} */
  reject;
  #outcome;
  #isInStep;

  static get [Symbol.species]() {
    return Promise;
  }

  /**
   * @param {Promise<unknown>} outcome Its result is passed on, but its error only by a call of reject().
   * @param {() => boolean} isInStep Tells whether the caller is the function of a running step.
   */
  constructor(outcome, isInStep) {
    /** @type {any} */
    let reject;
    super((resolve, rejectPromise) => {
      reject = rejectPromise;
      outcome.then(resolve, () => {});
    });
    this.reject = reject;
    this.#outcome = outcome;
    this.#isInStep = isInStep;
    super.then(undefined, () => {});
  }

  /** @type {Promise<any>["then"]} */
  then(onResult, onError) {
    this.isAwaited = true;
    this.onAwait();
    // The attempt waits for its running steps, so one that awaits this promise must learn of every ending.
    return this.#isInStep() ? this.#outcome.then(onResult, onError) : super.then(onResult, onError);
  }
}

/**
 * A promise is truthy, so a missing await would approve anything, or let the handler go on too early.
 * @param {string} subject
 */
function notAwaited(subject) {
  return new TypeError(
    `The ${subject} was not awaited, or ran beside another wait or a sleep. Await one after the other. ` +
      "For either of two events, use one name with two values, or the timeout.",
  );
}

/**
 * The promises of one attempt. One whose step postpones the job, or finds it timed out or lost, never settles. Once
 * the handler awaits it, the attempt is ended from outside.
 */
class StepPromises {
  /** @type {Snooze | undefined} This postpones the job, so no further step begins. */
  snooze;
  /** @type {unknown} A step has found the job timed out or lost. Another attempt may go on from there. */
  interruption;
  #access;
  #attempt;
  #steps;
  /** @type {Set<Snooze>} The last one counts. It may correct a deadline while an earlier one is still on its way. */
  #snoozes = new Set();
  /** @type {Set<StepPromise>} */
  #pending = new Set();
  /** @type {Set<StepPromise>} These were not awaited when the job was postponed, so their failures end the attempt. */
  #abandoned = new Set();
  /** @type {Array<{promise: StepPromise, error: unknown}>} */
  #failures = [];
  /** @type {Array<{promise: StepPromise, subject: string, postpones: boolean}>} The sleeps and waits to await. */
  #pauses = [];
  /** @type {Promise<Error | undefined> | undefined} This gives an error if the handler cannot stay suspended. */
  #suspension;
  #hasHandlerThrown = false;

  /**
   * @param {import("./access.js").Access} access
   * @param {import("./attempt.js").Attempt} attempt
   * @param {{finish: () => Promise<void>, isInStep: () => boolean}} steps
   */
  constructor(access, attempt, steps) {
    this.#access = access;
    this.#attempt = attempt;
    this.#steps = steps;
  }

  get hasPending() {
    return this.#pending.size > 0;
  }

  /** @param {unknown} error It ends the attempt, but is no failure for the handler to act on. */
  suspends(error) {
    return error instanceof Snooze || (error !== undefined && error === this.interruption);
  }

  /**
   * Returns the handler's promise of `outcome`.
   * @param {Promise<unknown>} outcome
   * @param {(error: unknown, isCaught: () => boolean) => void} onRejection
   */
  create(outcome, onRejection) {
    const promise = new StepPromise(outcome, this.#steps.isInStep);
    this.#pending.add(promise);
    /** @param {unknown} error */
    const fail = (error) => {
      this.#pending.delete(promise);
      if (this.suspends(error) || this.#abandoned.has(promise)) return this.#suspendAt(promise, error);
      this.#failures.push({ promise, error });
      onRejection(error, () => promise.isAwaited);
      return promise.reject(error);
    };
    outcome.then(() => this.#pending.delete(promise), fail);
    return promise;
  }

  /**
   * Notes the promise of a sleep or a wait, which the handler must not go past without an await.
   * @param {StepPromise} promise
   * @param {string} subject Names it in an error.
   * @param {boolean} postpones
   */
  requireAwait(promise, subject, postpones) {
    this.#pauses.push({ promise, subject, postpones });
  }

  /**
   * Lets the attempt end with `error`, even if the handler catches it, and returns that error.
   * @param {unknown} error
   */
  end(error) {
    if (error instanceof Snooze) {
      if (this.#snoozes.has(error)) return error;
      if (this.#snoozes.size === 0) this.#abandoned = new Set([...this.#pending].filter((each) => !each.isAwaited));
      this.#snoozes.add((this.snooze = error));
    }
    return this.#attempt.decide(error);
  }

  /** Makes the job a dead letter if its handler has gone past a sleep or a wait, and returns that error. */
  refuseSkippedPause() {
    const skipped = this.#pauses.find(({ promise }) => !promise.isAwaited);
    return skipped && this.#attempt.decide(notAwaited(skipped.subject), true);
  }

  /** A handler that returns has not waited for a promise that never settles, even if a callback of it has. */
  noteHandlerReturn() {
    const passed = !this.#hasHandlerThrown && this.#pauses.find(({ postpones }) => postpones);
    if (passed) this.#attempt.decide(notAwaited(passed.subject), true);
    this.#endIfUnseen();
  }

  /**
   * A synchronous handler may throw because it has caught its postponement. A suspended one has another reason.
   * @param {unknown} error
   * @param {boolean} isFinal
   */
  noteHandlerError(error, isFinal) {
    this.#hasHandlerThrown = true;
    if (this.#suspension) this.#attempt.decide(error, isFinal);
    this.#endIfUnseen();
  }

  #endIfUnseen() {
    const unseen = this.#failures.find(({ promise }) => !promise.isAwaited);
    if (unseen) this.end(unseen.error);
    this.refuseSkippedPause();
  }

  /**
   * @param {StepPromise} promise
   * @param {unknown} error The attempt ends with this as soon as the handler awaits `promise`.
   */
  #suspendAt(promise, error) {
    this.end(error);
    promise.onAwait = () => {
      this.#suspension ??= this.#leaveHandler();
      this.#suspension.then((refusal) => refusal && promise.reject(refusal));
    };
    if (promise.isAwaited) promise.onAwait();
  }

  /** A suspended handler would never end its own transaction, so that case returns an error for it. */
  async #leaveHandler() {
    const attempt = this.#attempt;
    if (attempt.isActive && !(await this.#access.untilWritable())) {
      const error = new Error(
        "The job cannot be postponed, because a transaction or an iterator has stayed open. " +
          "End it before each step, sleep and wait.",
      );
      this.snooze = undefined;
      attempt.decide(error, true); // The handler's catch blocks run now, so no retry may go on past them.
      return error;
    }
    await this.#steps.finish(); // A handler that returns or throws meanwhile decides the ending.
    attempt.stopWaiting();
    return undefined;
  }
}

exports.StepPromises = StepPromises;
