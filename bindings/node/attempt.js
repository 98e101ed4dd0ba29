// One attempt at a job: the parts of its handler, its timeout and signal, and how it is settled.
"use strict";
const { isAsyncFunction } = require("node:util/types");
const { rejectionFor, StepFailed } = require("./caught.js");
const { atomically, evaluate, inTransaction, query } = require("./connection.js");
const { bind, bindJobResult, bindLoss, convertOption } = require("./convert.js");
const { fileCodeOf } = require("./drivers/index.js");
const { describe, detailOf, withCauses } = require("./errors.js");
const { checkCallback, checkCallbackResult, isPromise, NamedSnooze, Reject, Snooze } = require("./handler.js");
const { events, messageOf } = require("./received.js");
const { completeStatement } = require("./statement.js");
const { completing, ResultLost } = require("./status.js");
const { Steps } = require("./steps.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {import("./index.js").Job} Job */
/** @typedef {import("./transaction.js").Transaction} Transaction */

const FULL_TOPIC_DELAY_MS = 250;
const NO_TIMEOUT_MS = 2 ** 31 - 1;
const FRESH_MS = 50; // The extension does not learn of a loss sooner, so a new claim needs no check.
const NOT_COMMITTED =
  "The handler called job.completeStatement(), but no transaction with that statement has committed. " +
  "Run it in the transaction that writes your rows, await that transaction, and do not catch its errors.";
const COMPLETION_MISUSED = "msg: MISUSE: complete:";

/** Reads a monotonic clock. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * @typedef {object} Context What the attempts of a worker share.
 * @property {Connection} db
 * @property {import("./access.js").Access} access
 * @property {number} leaseMs
 * @property {() => boolean} isStopping
 * @property {() => Promise<void>} pause Gives the event loop and other writers their turn.
 */
/** @typedef {{handler: import("./index.js").Handler, timeoutMs?: number, answers?: boolean}} Work */
/**
 * The phase of an attempt, with what the worker does next:
 * - "claimed": It calls the handler.
 * - "running": It is inside that call.
 * - "awaiting": It awaits `promise`.
 * - "validated": It calls `action`, which is the handler of a task whose async schema has come first.
 * - "committing": It calls `action`, which is the commit callback.
 * - "returned": It acknowledges the job with `result`.
 * - "ended": It commits the acknowledgement, or gives back the job.
 * @typedef {{phase: "claimed" | "running" | "ended"}
 *   | {phase: "awaiting", promise: Promise<unknown>}
 *   | {phase: "validated" | "committing", action: Function}
 *   | {phase: "returned", result: unknown}} State
 */
/**
 * @typedef {object} Ending
 * @property {"done" | "failed"} outcome
 * @property {unknown} [error]
 * @property {boolean} [isFinal] The job becomes a dead letter at once.
 * @property {boolean} [haltsWorker] The error would fail every other job too.
 */

/** Only the methods of an attempt assign its fields. */
class Attempt {
  /** @type {State} */
  #state = { phase: "claimed" };
  /** @type {Ending | undefined} A step may decide this before the phase is "ended". */
  #ending;
  /** @type {Error | undefined} What went wrong although the job is done. */
  lateError;
  /** @type {Job} */
  job;
  /** The job may have caused the crash that has ended its previous attempt. */
  runsAlone;
  /** The job must not run again, so its acknowledgement waits for no other job. */
  settlesAlone;
  /** The job has a lifetime. */
  expires;
  /** The handler has called job.completeStatement(), so only that statement can make the job done. */
  isCompleting = false;
  /** @type {Transaction | undefined} The transaction in which the handler is running at this moment. */
  transaction;
  /** @type {Steps | undefined} */
  #steps;
  #hasProgress = false;
  #claimedAt;
  /** The job is a call whose caller stops waiting at this time. */
  #expiresAt;
  #context;
  #work;
  /** @type {AbortController | undefined} */
  #controller;
  /** @type {Error | undefined} */
  #abortReason;
  #isLost = false;
  #isAskingStore = false;
  #completesWithResult = false;
  #isSuspended = false;
  /** The extension's timer for the claim is running. */
  #isTimed = false;
  /** @type {[string, unknown] | undefined} A later handler may change the object that this one has returned. */
  #boundResult;
  /** @type {((error: unknown) => void) | undefined} */
  #stopWaiting;
  /** @type {number | undefined} This is infinite during a pause. */
  #deadline;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * @param {Context} context
   * @param {Work} work
   * @param {any} row A row of msg_claim.
   * @param {number} ageMs How long ago it was claimed.
   */
  constructor(context, work, row, ageMs) {
    this.#context = context;
    this.#work = work;
    this.runsAlone = Boolean(row.runs_alone);
    this.settlesAlone = Boolean(row.settles_alone);
    this.expires = row.delete_at !== null;
    this.#claimedAt = nowMs() - ageMs;
    this.#expiresAt = this.#claimedAt + (row.call_timeout_ms ?? Infinity);
    const { token, attempts, key, group } = row;
    const members = /** @type {Job} */ ({
      token,
      attempts,
      key,
      group,
      step: (name, action, ...parameters) => this.#useSteps().run(name, action, parameters),
      sleep: (name, until) => this.#useSteps().sleep(name, until),
      wait: (name, timeoutMs) => this.#useSteps().wait(name, timeoutMs),
      progress: (value) => this.#reportProgress(value),
      completeStatement: (result) => this.#completeStatement(result),
    });
    this.job = Object.assign(messageOf(row), members); // Spreading is much slower.
    Object.defineProperty(this.job, "stopping", { get: context.isStopping, enumerable: true });
    Object.defineProperty(this.job, "signal", { get: () => this.#signal(), enumerable: true });
    if (row.event_id !== null) events.set(this.job, { id: row.event_id, topic: row.event_topic });
  }

  get phase() {
    return this.#state.phase;
  }

  /** Tells whether the handler has started and the attempt has not ended. */
  get isActive() {
    return this.phase !== "claimed" && this.phase !== "ended";
  }

  /** Returns how the attempt has ended, if it has. */
  get outcome() {
    return this.phase === "ended" ? this.#ending?.outcome : undefined;
  }

  get error() {
    return this.#ending?.error;
  }

  /** Tells whether a waiting job must not start, because it is lost or its caller has left. */
  isObsolete() {
    if (this.phase !== "claimed") return false;
    const now = nowMs();
    if (now - this.#claimedAt >= FRESH_MS) this.check();
    return this.#isLost || now >= this.#expiresAt;
  }

  /** Tells whether only a plain acknowledgement is left to do. */
  get isFinished() {
    return this.phase === "returned" && !this.isCompleting;
  }

  get isCall() {
    return this.answers || this.#expiresAt < Infinity;
  }

  /** Tells whether the result is an answer, which has to commit with the acknowledgement. */
  get answers() {
    return this.#work.answers === true;
  }

  /** Tells whether the next part of the handler has to run outside of a transaction. */
  get isAsync() {
    return this.phase === "awaiting" || (this.phase === "claimed" && isAsyncFunction(this.#work.handler));
  }

  get result() {
    return this.#state.phase === "returned" ? this.#state.result : undefined;
  }

  /** Returns the placeholder and the parameter of the result. An answer is a message, so it takes no tags. */
  #bindResult() {
    if (this.#boundResult) return this.#boundResult;
    const [placeholder, value] = this.answers
      ? bind(this.result ?? null, "the responder's answer")
      : bindJobResult(this.result);
    return (this.#boundResult = [placeholder, value instanceof Uint8Array ? Buffer.copyBytesFrom(value) : value]);
  }

  /**
   * Describes the acknowledgement of a finished job. Returns undefined if its result cannot be stored.
   * @returns {import("./acknowledge.js").Finished | undefined}
   */
  toFinished() {
    try {
      const [placeholder, result] = this.#bindResult();
      return { id: this.job.id, token: this.job.token, answers: this.answers, placeholder, result };
    } catch {
      return undefined;
    }
  }

  /** Awaits the asynchronous parts that come next. */
  async runAsync() {
    try {
      if (this.phase === "claimed" && !this.#startClock()) return;
      while (this.isAsync) {
        const value = await this.#wait(this.#state.phase === "awaiting" ? this.#state.promise : this.#callHandler());
        if (this.#steps?.isUnfinished) await this.#wait(this.#steps.finish());
        this.#advance(value);
      }
    } catch (error) {
      this.failAfterSteps(error);
    }
  }

  /** Goes on without the handler, which awaits a promise that never settles. The ending is decided already. */
  stopWaiting() {
    this.#isSuspended = true;
    this.#stopWaiting?.(this.error);
  }

  /**
   * Runs the synchronous parts that come next.
   * @param {Transaction} transaction
   */
  runSync(transaction) {
    if (this.#abortReason) throw this.#abortReason;
    this.#steps?.checkOutcome();
    this.transaction = transaction;
    try {
      if (this.phase === "claimed" && this.#startClock()) this.#advance(this.#callHandler());
      if (this.#state.phase === "validated") this.#advance(this.#state.action());
      while (this.#state.phase === "committing") this.#advance(this.#callBack(this.#state.action));
    } finally {
      this.transaction = undefined;
    }
  }

  /** Acknowledges the job in the caller's transaction. */
  acknowledge() {
    const { db } = this.#context;
    const { id, token } = this.job;
    if (this.isCompleting) {
      if (!this.#completionState()) throw this.decide(new Error(NOT_COMMITTED), true);
      return this.succeed();
    }
    /** @param {[string, unknown]} result */
    const insert = ([placeholder, result]) => {
      query(db, `INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ${placeholder})`, id, token, result);
    };
    if (this.answers) {
      const answer = this.#bindResult();
      // An exit acknowledges outside of a transaction.
      atomically(db, () => {
        query(db, `SELECT msg_reply(?, ${answer[0]})`, id, answer[1]);
        insert(answer);
      });
      return this.succeed();
    }
    try {
      insert(this.#bindResult());
    } catch (error) {
      if (!inTransaction(db) || this.result === undefined || fileCodeOf(error)) throw error;
      insert(this.#replaceResult(error));
    }
    return this.succeed();
  }

  /** Notes the acknowledgement. If its transaction does not commit, the attempt is failed after all. */
  succeed() {
    this.#state = { phase: "ended" };
    this.#ending = { outcome: "done" };
  }

  /** Tells whether the handler has left the job to a transaction of its own. A commit callback may also be that. */
  get awaitsCompletion() {
    return this.isCompleting && (this.phase === "returned" || this.#completionState() !== null);
  }

  /** Decides the ending of a handler that has called job.completeStatement(). Returns false while it is open. */
  endCompletion() {
    const state = this.#completionState();
    if (state === "pending") return false;
    if (completing.get(this.job.id) === this.job.token) completing.delete(this.job.id);
    if (state === null) {
      // The handler's rows may have committed without the job, and each retry would write them again.
      const hasReturned = this.phase === "returned" || (this.phase === "committing" && !this.transaction);
      if (hasReturned) this.fail(this.decide(new Error(NOT_COMMITTED), true));
      else if (this.#hasMisusedCompletion) this.#ending = { outcome: "failed", error: this.error, isFinal: true };
      return true;
    }
    this.#completionState(true);
    const done = `Job ${this.job.id} is done, but`;
    if (this.outcome === "failed") {
      this.lateError = new Error(`${done} its handler has failed after that.`, { cause: this.error });
    } else if (this.phase === "committing") {
      this.lateError = new Error(`${done} its commit callback has not run. Write before job.completeStatement().`);
    } else if (this.result !== undefined && !this.#completesWithResult) {
      this.lateError = new ResultLost(this.job.id, "Pass it to job.completeStatement(result) instead of returning it.");
    }
    this.succeed();
    return true;
  }

  /** Lets the job go back as if it had not started, because a stopping worker cannot commit it. */
  reset() {
    this.#state = { phase: "claimed" };
    this.#ending = this.#steps = this.lateError = undefined;
    this.isCompleting = this.#isSuspended = false;
  }

  /**
   * Lets the attempt end with `error`, whatever its running handler does next, and returns that error.
   * The first error stays, but a failure replaces a snooze, and a final failure replaces both.
   * @param {unknown} error
   */
  decide(error, isFinal = false) {
    const replaces = this.error instanceof Snooze || (isFinal && !this.#ending?.isFinal);
    if (this.isActive && (!this.#ending || replaces)) this.#ending = { outcome: "failed", error, isFinal };
    return error;
  }

  /** Throws the error that decide() has kept. */
  throwIfDecided() {
    if (this.isActive && this.#ending) throw this.error;
  }

  /**
   * Fails the attempt, but first lets runAsync() wait for the running steps, so that a retry does not repeat them.
   * @param {unknown} thrown
   */
  failAfterSteps(thrown) {
    const error = thrown instanceof StepFailed ? rejectionFor(thrown) : thrown;
    // A handler that has seen its timeout may reject its job only because of that.
    const isFinal = error instanceof Reject && !(this.#controller && this.#isOverdue);
    if (this.#ending?.outcome !== "failed") this.#ending = { outcome: "failed", error, isFinal };
    this.#steps?.noteHandlerError(error, isFinal);
    if (this.#steps?.isRunning && !this.#isLost) this.#state = { phase: "awaiting", promise: Promise.resolve() };
    else this.fail(this.error);
  }

  /** @param {unknown} error */
  fail(error) {
    this.#state = { phase: "ended" };
    if (!this.#ending?.isFinal) {
      this.#ending = { outcome: "failed", error: this.#isOverdue ? this.#timeoutError(error) : error };
    }
    this.#stopClock();
  }

  /** Notes that the failure is not the job's fault. */
  haltWorker() {
    this.#ending = { outcome: "failed", error: this.error, haltsWorker: true };
  }

  /** Returns the failure or one of its causes, if that may be about the worker's own file. */
  get fileError() {
    return this.outcome === "failed" ? this.#findCause((cause) => fileCodeOf(cause) !== undefined) : undefined;
  }

  /**
   * Pauses the job's clock during a wait for the server, which is not the handler's time.
   * @template T
   * @param {(resume: () => void) => Promise<T>} wait It calls `resume` before it runs the handler's code.
   */
  async withoutTimeout(wait) {
    let isPaused = this.#pauseClock(true);
    const resume = () => {
      if (isPaused) this.#pauseClock(false);
      isPaused = false;
    };
    return wait(resume).finally(resume);
  }

  /**
   * Tells whether the handler has taken its signal, reported progress or timed out, so that a check matters.
   * After its end, a check could take the second connection's settlement for a loss.
   */
  get isWatched() {
    if (!this.isActive || this.phase === "returned") return false;
    return this.#controller !== undefined || this.#hasProgress || this.#abortReason !== undefined;
  }

  /** Asks whether the job is still this worker's. The extension also makes the writes that its thread cannot. */
  check() {
    const { db } = this.#context;
    const { id, token } = this.job;
    if (this.isCompleting && this.#completionState() === "committed") {
      this.#isLost = true;
      return this.#poll();
    }
    try {
      const ask = () => evaluate(db, "msg_claim_state(?, ?)", id, token);
      const state = this.transaction ? this.transaction.ignoreWrites(ask) : ask();
      if (state === "timed_out") this.#askStore();
      this.#noteState(state === "cancelled" || state === "lost");
    } catch {
      // The next check tries again. If the claim is lost meanwhile, the acknowledgement reports it.
      this.#noteState(false);
    }
  }

  /** A timeout is a claim's final state, so only the store tells when the extension has given up the job. */
  #askStore() {
    if (this.#isAskingStore) return;
    this.#isAskingStore = true;
    this.#context.access
      .query("SELECT 1 FROM msg_locks WHERE id = ? AND token = ?", this.job.id, this.job.token)
      .then((rows) => this.#noteState(rows.length === 0), () => {})
      .finally(() => (this.#isAskingStore = false));
  }

  /** @param {boolean} isLost */
  #noteState(isLost) {
    if (this.phase === "ended") return;
    this.#isLost ||= isLost;
    this.#poll();
    if (!this.#isLost) return;
    const error = new Error(`Job ${this.job.id} was cancelled, or its lease was lost.`);
    this.#abort(Object.assign(error, { name: "AbortError", code: "MSG_LOST" }));
  }

  /** Throws if the job is no longer this worker's, or has timed out. */
  throwIfAborted() {
    this.check();
    if (this.#abortReason) throw this.#abortReason;
  }

  /** Throws if the handler may have stopped its work early, because it has a signal that is aborted. */
  throwIfSignalled() {
    if (this.#controller && this.#abortReason) throw this.decide(this.#abortReason);
  }

  /** Checks the claim unless it is too young to need a renewal. After the handler, the acknowledgement does that. */
  checkIfOld() {
    if (this.phase !== "returned" && nowMs() - this.#claimedAt >= this.#context.leaseMs / 3) this.check();
  }

  /** Tells whether the attempt ended in a way that costs no attempt and is not the job's error. */
  get isPostponed() {
    return this.outcome !== "failed" || this.#ending?.haltsWorker || this.#delay() !== undefined;
  }

  /**
   * The statement that settles a job that is not done. Unlike msg_acks, these functions reach MongoDB
   * without writing to the file.
   * @returns {[string, ...unknown[]]}
   */
  get settlement() {
    const { id, token } = this.job;
    // A job that may have caused the worker's error goes behind the others.
    if (this.#ending?.haltsWorker) return ["SELECT msg_release(?, ?, 0, 1)", id, token];
    if (this.outcome !== "failed") return ["SELECT msg_release(?, ?, NULL, 1)", id, token];
    const delay = this.#delay();
    const names = this.error instanceof NamedSnooze ? this.error.names : [null, null];
    if (delay !== undefined) return ["SELECT msg_snooze(?, ?, ?, NULL, ?, ?)", id, delay, token, ...names];
    const isFinal = this.#ending?.isFinal || this.error instanceof Reject;
    const sql = `SELECT ${isFinal ? "msg_reject" : "msg_retry"}(?, ?, ?, ?)`;
    return [sql, id, describe(this.error), token, detailOf(this.error)];
  }

  /** Ends the renewal of a claim that could not be settled, so that its job returns when the lease ends. */
  abandon() {
    this.#setTimeout(0);
  }

  /**
   * Searches the failure and its causes, unless the handler or the signal has decided the ending.
   * @param {(cause: unknown) => boolean} matches
   */
  #findCause(matches) {
    const isDecided = this.#abortReason || this.error instanceof Reject || this.error instanceof Snooze;
    try {
      return isDecided ? undefined : withCauses(this.error).find(matches);
    } catch {
      return undefined; // A getter has failed.
    }
  }

  /** Returns the delay of a failure that only postpones the job. */
  #delay() {
    if (this.error instanceof Snooze) {
      const { delayMs } = this.error;
      try {
        return Number(delayMs) < 0 ? 0 : (convertOption("delay_ms", delayMs) ?? null);
      } catch (error) {
        this.fail(error);
      }
    }
    const isFull = this.#findCause((cause) => /msg: FULL: .* \[WOULD_WAIT\]/s.test(describe(cause)));
    return isFull ? FULL_TOPIC_DELAY_MS : undefined;
  }

  /** @param {unknown} result */
  #completeStatement(result) {
    if (this.answers) {
      throw new Error(
        `The responder of '${this.job.topic}' cannot use job.completeStatement(), which sends no answer. ` +
          "Write in a commit callback, and return the answer from it.",
      );
    }
    if (!this.isActive || this.phase === "returned") {
      throw new Error(`job.completeStatement() came after the end of job ${this.job.id}'s handler. Await it.`);
    }
    this.#steps?.checkCompletion();
    this.#throwIfUnfinished();
    this.isCompleting = true;
    completing.set(this.job.id, this.job.token);
    this.#completesWithResult = result !== undefined;
    this.lateError = undefined;
    try {
      return completeStatement(this.job, bindJobResult(result));
    } catch (error) {
      return completeStatement(this.job, this.#replaceResult(error));
    }
  }

  /** Tells whether the handler has failed because its completion could not join a transaction on the job's queue. */
  get #hasMisusedCompletion() {
    const isMisuse = (/** @type {unknown} */ cause) => describe(cause).includes(COMPLETION_MISUSED);
    return this.outcome === "failed" && withCauses(this.error).some(isMisuse);
  }

  /** @returns {"pending" | "committed" | null} */
  #completionState(forgets = false) {
    return evaluate(this.#context.db, "msg_completion_state(?, ?, ?)", this.job.id, this.job.token, +forgets);
  }

  /**
   * Returns what is stored in place of a result that cannot be. The job is done all the same.
   * @param {unknown} cause
   */
  #replaceResult(cause) {
    const reason = describe(cause);
    this.lateError = new ResultLost(this.job.id, reason, { cause });
    return bindLoss(reason);
  }

  #useSteps() {
    return (this.#steps ??= new Steps(this.#context, this));
  }

  /** @param {unknown} value */
  #reportProgress(value) {
    const [placeholder, parameter] = bind(value ?? null, "the job's progress", "lenient");
    evaluate(this.#context.db, `msg_progress(?, ?, ${placeholder})`, this.job.id, this.job.token, parameter);
    this.#hasProgress = true;
  }

  /**
   * Waits for a promise, unless the job is postponed, or given up after its timeout.
   * @param {PromiseLike<unknown>} promise
   */
  #wait(promise) {
    return new Promise((resolve, reject) => {
      this.#stopWaiting = reject;
      promise.then(resolve, reject);
      if (this.#isSuspended) reject(this.error);
    });
  }

  /** Returns false if the extension has given back the job, because it has waited too long for other jobs. */
  #startClock() {
    this.#isTimed = Boolean(this.#setTimeout(this.#work.timeoutMs ?? NO_TIMEOUT_MS));
    if (this.#isTimed) this.#setDeadline(this.#work.timeoutMs);
    else this.#isLost = true;
    return this.#isTimed;
  }

  /** @returns {any} */
  #callHandler() {
    const { handler } = this.#work;
    this.#state = { phase: "running" };
    return handler(this.job);
  }

  /** @param {Function} callback It has no timeout, but the job counts as running. */
  #callBack(callback) {
    const isPaused = this.#pauseClock(true);
    try {
      const value = callback(this.job);
      checkCallbackResult(value);
      return value;
    } finally {
      if (isPaused) this.#pauseClock(false);
    }
  }

  /** @param {any} value What the handler or its commit callback returned. */
  #advance(value) {
    if (isPromise(value)) {
      const promise = Promise.resolve(value);
      promise.catch(() => {}); // If the transaction fails, nobody awaits this promise.
      this.#state = { phase: "awaiting", promise };
      return;
    }
    if (typeof value !== "function") this.#state = { phase: "returned", result: value };
    else this.#state = { phase: value.isHandler ? "validated" : "committing", action: value };
    if (this.phase === "validated") return this.#poll();
    this.#throwIfUnfinished();
    this.#steps?.checkOutcome();
    // The handler has done its work, even if late. Its commit callback and the wait for a lock have no timeout.
    this.#abortReason = undefined;
    this.#stopClock();
    checkCallback(value);
  }

  /** Throws if the job is lost, or if its signal may have stopped the work. A timeout alone does not undo work. */
  #throwIfUnfinished() {
    if (this.#abortReason && (this.#controller || this.#isLost)) throw this.#abortReason;
  }

  /** @param {number} [leftMs] */
  #setDeadline(leftMs) {
    clearTimeout(this.#timer);
    this.#deadline = leftMs === undefined ? undefined : nowMs() + leftMs;
    if (Number.isFinite(leftMs)) this.#timer = setTimeout(() => this.#timeOut(), leftMs);
  }

  get #isOverdue() {
    return this.#deadline !== undefined && nowMs() >= this.#deadline;
  }

  /**
   * Returns whether the job has a clock to pause. The extension counts the pauses, which may overlap.
   * @param {boolean} isPaused
   */
  #pauseClock(isPaused) {
    const { db, access } = this.#context;
    if (access.isLocal) return false;
    const leftMs = evaluate(db, "msg_claim_pause(?, ?, ?)", this.job.id, this.job.token, +isPaused);
    if (this.#deadline !== undefined && !this.#isOverdue) this.#setDeadline(leftMs ?? Infinity);
    return true;
  }

  #stopClock() {
    if (!this.#isTimed) return;
    this.#isTimed = false;
    this.#setDeadline(undefined);
    this.#setTimeout(null);
  }

  /** @param {number | null} ms After this time the extension stops renewing, and retries a hung job. */
  #setTimeout(ms) {
    return evaluate(this.#context.db, "msg_claim_timeout(?, ?, ?)", this.job.id, this.job.token, ms);
  }

  /** @param {unknown} [cause] What the handler threw after its timeout. */
  #timeoutError(cause) {
    const error = new Error(
      `The handler exceeded its timeout of ${this.#work.timeoutMs} ms.`,
      cause === undefined || cause === this.#abortReason ? {} : { cause },
    );
    return Object.assign(error, { name: "TimeoutError", code: "MSG_TIMEOUT" });
  }

  /** A handler that blocks the event loop also blocks the timer, so this reads the clock. */
  #poll() {
    if (this.#isOverdue) this.#timeOut();
  }

  #timeOut() {
    this.#deadline = 0; // A timer can fire a little early.
    this.#abort(this.#timeoutError());
    // A promise cannot be cancelled. Once its job is gone too, it must not hold up the other jobs.
    if (this.#isLost) this.#stopWaiting?.(this.#abortReason);
  }

  /** @param {Error} reason */
  #abort(reason) {
    if (this.#abortReason) return;
    this.#abortReason = reason;
    this.#controller?.abort(reason);
  }

  #signal() {
    if (this.#controller) return this.#controller.signal;
    this.#controller = new AbortController();
    if (this.#abortReason) this.#controller.abort(this.#abortReason);
    // These two members also work in a handler that never yields to the event loop.
    const aborted = () => {
      if (this.isWatched && !this.#abortReason) this.check();
      return this.#abortReason !== undefined;
    };
    const throwIfAborted = () => {
      if (aborted()) throw this.#abortReason;
    };
    return Object.defineProperties(this.#controller.signal, {
      aborted: { get: aborted },
      throwIfAborted: { value: throwIfAborted },
    });
  }
}

exports.Attempt = Attempt;
exports.nowMs = nowMs;
