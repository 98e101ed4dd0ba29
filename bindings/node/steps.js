// job.step(), job.sleep() and job.wait() for one attempt. The extension stores the steps in msg_steps.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { isAsyncFunction, isDate } = require("node:util/types");
const { isTemporary, milliseconds, query } = require("./connection.js");
const { bind } = require("./convert.js");
const { checkCallback, checkCallbackResult, isPromise, NamedSnooze, Snooze } = require("./handler.js");
/** @typedef {import("./transaction.js").Transaction} Transaction */
/**
 * @typedef {object} Step A step whose function has to run.
 * @property {string} name
 * @property {boolean} [mayBeStored] The step has not been looked up yet.
 * @property {boolean} [isComplete] The function has ended before any abort, and has no commit callback.
 * @property {Error} [refusal] The function has called another step or job.completeStatement(). It fails even if it
 *   catches this error.
 */
/**
 * @typedef {object} Deadline The end of a sleep or a wait.
 * @property {number} time
 * @property {Promise<number>} [recorded] An async handler's step is still recording `time`. This gives the time
 *   that counts, which differs if the record of an earlier attempt arrives first.
 */

const MAX_NAME_BYTES = 255;
const MAX_SIGNAL_NAME_BYTES = 200;
const NO_TIMEOUT = "36000d"; // This is close to the longest delay of a job.
const LOOK_UP = "SELECT result, result_type FROM msg_steps WHERE id = ? AND name = ?";
const LOOK_UP_SIGNAL = "SELECT value AS result, value_type AS result_type FROM msg_signals WHERE id = ? AND name = ?";
/** @type {AsyncLocalStorage<Step>} This tells a step inside another from one that runs in parallel. */
const currentStep = new AsyncLocalStorage();

/**
 * A promise that knows whether the handler will learn of its failure.
 * @extends {Promise<unknown>}
 */
class StepPromise extends Promise {
  isAwaited = false;

  /** @type {Promise<unknown>["then"]} */
  then(onResult, onError) {
    this.isAwaited = true;
    return super.then(onResult, onError);
  }
}

/**
 * Returns a promise of `result` that may stay without an await, because a failure has already ended the attempt.
 * @param {unknown} result
 * @returns {Promise<any>}
 */
function awaitable(result) {
  const promise = new StepPromise((resolve) => resolve(result));
  Promise.prototype.then.call(promise, undefined, () => {});
  return promise;
}

/**
 * The extension would refuse such a name only after the step's function has had its effects.
 * @param {unknown} name
 */
function checkName(name, kind = "step", maxBytes = MAX_NAME_BYTES) {
  const isText = typeof name === "string" && !/[\0\p{Surrogate}]/u.test(name);
  if (isText && name !== "" && Buffer.byteLength(name) <= maxBytes) return;
  throw new TypeError(`The first argument of a ${kind} is its name. Give it 1 to ${maxBytes} bytes of text.`);
}

/**
 * @param {any[]} rows
 * @returns {{result: any} | undefined}
 */
function storedIn([row]) {
  return row && { result: row.result_type === "json" ? JSON.parse(row.result) : row.result };
}

class Steps {
  #context;
  #attempt;
  /** @type {Set<string>} */
  #names = new Set();
  /** @type {Set<Step>} The steps that have started and not ended. */
  #running = new Set();
  /** @type {Array<{promise: StepPromise, error: unknown}>} */
  #failures = [];
  /** @type {Map<string, unknown>} What job.wait() has returned for each signal. */
  #waits = new Map();
  #onStepEnd = () => {};

  /**
   * @param {import("./attempt.js").Context} context
   * @param {import("./attempt.js").Attempt} attempt
   */
  constructor(context, attempt) {
    this.#context = context;
    this.#attempt = attempt;
  }

  /**
   * Returns the step's result. That is a promise, unless both the handler and the function are synchronous.
   * @param {string} name
   * @param {Function} action
   * @param {unknown[]} parameters
   */
  run(name, action, parameters) {
    const stored = this.#guard(() => {
      if (typeof action !== "function") throw new TypeError("The second argument of job.step() must be a function.");
      this.#check(name);
      return this.#attempt.transaction && this.#lookUp(name);
    });
    if (stored) return isAsyncFunction(action) ? Promise.resolve(stored.result) : stored.result;
    const step = { name, mayBeStored: !this.#attempt.transaction };
    return this.#start(step, () => action(...parameters), isAsyncFunction(action));
  }

  /**
   * Throws at once, also in an async handler, so that a missing await cannot let the handler go on.
   * The deadline is then recorded before the job is snoozed.
   * @param {string} name
   * @param {number | string | Date} until
   */
  sleep(name, until) {
    const deadline = this.#storeDeadline(name, until, "Sleep");
    /** @param {Deadline} current */
    const snoozeUnlessOver = (current) => {
      if (current.time > Date.now()) throw this.#snooze(current, { sleep: name });
    };
    snoozeUnlessOver(deadline);
    if (this.#attempt.transaction) return undefined;
    return awaitable(deadline.recorded?.then((time) => snoozeUnlessOver({ time })));
  }

  /**
   * Throws at once, as sleep() does, until the signal or the deadline has come. Then it records the outcome.
   * @param {string} signal
   * @param {number | string | Date} [timeoutMs]
   */
  wait(signal, timeoutMs) {
    this.#guard(() => checkName(signal, "wait", MAX_SIGNAL_NAME_BYTES));
    if (this.#waits.has(signal)) {
      throw this.#end(new Error(`The job has already waited for '${signal}'. In a loop, put the round into the name.`));
    }
    const deadline = this.#storeDeadline(`signal:${signal}:deadline`, timeoutMs ?? NO_TIMEOUT, "Wait");
    const outcome = this.#outcomeOfWait(signal, deadline);
    this.#waits.set(signal, this.#attempt.transaction ? outcome : awaitable(outcome));
    return this.#waits.get(signal);
  }

  /**
   * @param {string} signal
   * @param {Deadline} deadline
   */
  #outcomeOfWait(signal, deadline) {
    const name = `signal:${signal}:outcome`;
    const stored = this.#guard(() => this.#lookUp(name));
    if (stored) return stored.result;
    /** @param {Deadline} current */
    const outcome = (current) => {
      const isOver = current.time <= Date.now();
      const found = this.#guard(() => this.#lookUp(signal, LOOK_UP_SIGNAL));
      if (!found && !isOver) throw this.#snooze(current, { signal });
      return found ? found.result : null;
    };
    outcome(deadline); // The step reads again, because this may see a signal that an ORM's transaction then rolls back.
    const { recorded } = deadline;
    if (!recorded) return this.#start({ name }, () => outcome(deadline), false);
    return this.#start({ name }, () => recorded.then((time) => () => outcome({ time })), true);
  }

  /**
   * Ends the attempt until the deadline, and returns the error to throw.
   * @param {Deadline} deadline
   * @param {{signal?: string, sleep?: string}} names
   */
  #snooze({ time, recorded }, names) {
    recorded?.then((stored) => stored === time || this.#end(new NamedSnooze(stored, names)), () => {});
    return this.#end(new NamedSnooze(time, names));
  }

  /**
   * Returns the stored deadline of a sleep or a wait. Without one, it starts the step that records `until`.
   * @param {string} name
   * @param {number | string | Date} until
   * @param {"Sleep" | "Wait"} kind
   * @returns {Deadline}
   */
  #storeDeadline(name, until, kind) {
    /** @param {any} time */
    const checked = (time) => {
      if (Number.isInteger(time) && !Number.isNaN(new Date(time).getTime())) return time;
      const advice = "Give it a finite time, and a name of its own.";
      throw this.#end(new RangeError(`${kind} '${name}' has no valid deadline. ${advice}`));
    };
    return this.#guard(() => {
      this.#check(name);
      const stored = this.#lookUp(name);
      if (stored) return { time: checked(stored.result) };
      const time = checked(this.#deadlineOf(`The time of ${kind.toLowerCase()} '${name}'`, until));
      const result = this.#start({ name }, () => time, false);
      if (!isPromise(result)) return { time: checked(result) };
      return { time, recorded: awaitable(result.then(checked, (error) => Promise.reject(this.#end(error)))) };
    });
  }

  get isRunning() {
    return this.#running.size > 0;
  }

  /** Waits for the running steps, and for those that the handler has chained to them. */
  async finish() {
    while (this.isRunning) {
      await new Promise((resolve) => (this.#onStepEnd = () => resolve(undefined)));
      await nextTurn();
    }
  }

  /** Throws if the steps do not allow the job to be acknowledged. */
  checkOutcome() {
    this.endIfFailureIsUnseen();
    this.#attempt.throwIfDecided();
    if (!this.isRunning) return;
    const [{ name }] = this.#running;
    throw new TypeError(`The handler ended before its step '${name}'. Make the handler async, and await the step.`);
  }

  /** Throws if the steps do not allow the handler to complete its job now. */
  checkCompletion() {
    this.#attempt.throwIfDecided();
    const [step] = this.#running;
    if (step) {
      const advice = "Call it after the steps, and write a step's rows in its commit callback.";
      const error = new Error(`job.completeStatement() came during step '${step.name}'. ${advice}`);
      const caller = currentStep.getStore();
      if (caller && this.#running.has(caller)) caller.refusal = error;
      this.#end(error);
    }
    this.checkOutcome();
  }

  endIfFailureIsUnseen() {
    const unseen = this.#failures.find(({ promise }) => !promise.isAwaited);
    const error = unseen ? unseen.error : this.#errorOfSkippedWait();
    if (unseen || error) this.#end(error);
  }

  /**
   * A promise is truthy, so a missing await would approve anything. The first wait of a race is not
   * awaited either, because the next one throws before the race begins.
   */
  #errorOfSkippedWait() {
    const [signal] = [...this.#waits].find(([, wait]) => wait instanceof StepPromise && !wait.isAwaited) ?? [];
    if (!signal) return undefined;
    return new TypeError(
      `The wait for '${signal}' was not awaited, or ran beside another wait or a sleep. Await one after the other. ` +
        "For either of two events, use one name with two values, or the timeout.",
    );
  }

  /** @param {unknown} error The attempt ends with this, even if the handler catches it. */
  #end(error) {
    return this.#attempt.decide(error);
  }

  /**
   * Runs `action`, whose errors end the attempt. A handler that went on would skip a step.
   * @template T
   * @param {() => T} action
   */
  #guard(action) {
    try {
      return action();
    } catch (error) {
      throw this.#end(error);
    }
  }

  /**
   * Checks that a step may start now.
   * @param {string} name
   */
  #check(name) {
    const { job, isActive, transaction, isCompleting } = this.#attempt;
    checkName(name);
    const outer = currentStep.getStore();
    if (outer && this.#running.has(outer)) {
      outer.refusal = new Error(`Step '${name}' is inside step '${outer.name}'. Call it from the handler instead.`);
      throw outer.refusal;
    }
    this.#attempt.throwIfDecided();
    if (!isActive) throw new Error(`Step '${name}' came after the end of job ${job.id}'s handler. Await it.`);
    if (this.#names.has(name)) throw new Error(`Job ${job.id} has two steps named '${name}'. Give each its own name.`);
    if (isCompleting) throw new Error(`Step '${name}' came after job.completeStatement(). Complete the job last.`);
    this.#names.add(name);
    transaction?.checkStep(name);
    this.#attempt.throwIfAborted();
  }

  /**
   * Returns a step's stored result, or a signal, at once. A locked file or an outage snoozes the job.
   * @param {string} name
   */
  #lookUp(name, sql = LOOK_UP) {
    const { db, access } = this.#context;
    try {
      // During a known outage this call fails at once, but a read outside of a transaction would wait.
      if (!access.isLocal && !this.#attempt.transaction) query(db, "SELECT msg_ping()");
      return storedIn(query(db, sql, this.#attempt.job.id, name));
    } catch (error) {
      throw isTemporary(error) ? new Snooze(0) : error;
    }
  }

  /**
   * @param {string} subject Names `until` in an error.
   * @param {number | string | Date} until
   */
  #deadlineOf(subject, until) {
    if (isDate(until)) return until.getTime();
    const duration = typeof until === "number" ? Math.max(0, until) : until;
    return Date.now() + milliseconds(this.#context.db, subject, duration);
  }

  /**
   * @param {Step} step
   * @param {() => unknown} action
   * @param {boolean} isAsync The function has to run outside of a transaction.
   */
  #start(step, action, isAsync) {
    const { transaction } = this.#attempt;
    let result;
    this.#running.add(step);
    try {
      if (!transaction || isAsync) result = this.#runAsync(step, action, isAsync);
      else result = this.#runInHandler(transaction, step, action);
    } finally {
      if (!isPromise(result)) this.#running.delete(step);
    }
    return isPromise(result) ? this.#track(step, result) : result;
  }

  /**
   * @param {Step} step
   * @param {unknown} running The promise of the step's result.
   */
  #track(step, running) {
    const promise = new StepPromise((resolve) => resolve(running));
    const end = () => {
      this.#running.delete(step);
      this.#onStepEnd();
    };
    // Unlike the override, this `then` does not count as an await. It runs before the handler goes on.
    Promise.prototype.then.call(promise, end, (error) => {
      this.#failures.push({ promise, error });
      end();
    });
    return promise;
  }

  /**
   * Commits a step in the transaction of a synchronous handler, which then continues in a new one.
   * @param {Transaction} transaction
   * @param {Step} step
   * @param {() => unknown} action
   */
  #runInHandler(transaction, step, action) {
    const outcome = this.#commit(transaction, step, action);
    if (this.#attempt.isWatched) this.#attempt.check(); // A local store can take the progress only now.
    try {
      transaction.resume();
    } catch (error) {
      const ending = this.#end(isTemporary(error) ? new Snooze(0) : error);
      if (!isPromise(outcome.result)) throw ending;
    }
    if ("error" in outcome) throw outcome.error;
    return isPromise(outcome.result) ? this.#recordLater(step, outcome.result) : outcome.result;
  }

  /**
   * @param {Step} step
   * @param {() => unknown} action
   * @param {boolean} isAsync
   */
  async #runAsync(step, action, isAsync) {
    const stored = await this.#prepare(step).catch((error) => Promise.reject(this.#end(error)));
    if (stored) return stored.result;
    if (isAsync) return this.#recordLater(step, currentStep.run(step, action));
    return this.#commitAlone(step, action);
  }

  /**
   * Waits until a step of an async handler may start, and returns its stored result if it has one. An open
   * transaction or iterator may be the handler's own and never end, so the step waits only as long as for a lock.
   * @param {Step} step
   */
  async #prepare({ name, mayBeStored }) {
    const { db, access, pause } = this.#context;
    await pause();
    if (!(await access.untilTransactionEnds(query(db, "PRAGMA busy_timeout")[0].timeout))) {
      throw new Error(`The connection has a transaction or an iterator open. End it before step '${name}'.`);
    }
    if (!mayBeStored) return undefined;
    const skipped = this.#errorOfSkippedWait();
    if (skipped) throw skipped;
    const lookUp = () => access.read(LOOK_UP, this.#attempt.job.id, name);
    const rows = await this.#attempt.withoutTimeout(() => access.persist(lookUp));
    if (!rows) throw new Snooze(0); // The worker was stopped during an outage.
    this.#attempt.throwIfAborted();
    return storedIn(rows);
  }

  /**
   * @param {Step} step
   * @param {unknown} promise What the step's function has returned.
   * @returns {Promise<unknown>}
   */
  async #recordLater(step, promise) {
    const value = await promise;
    this.#attempt.throwIfSignalled();
    step.isComplete = typeof value !== "function";
    return this.#commitAlone(step, () => value);
  }

  /**
   * Commits a step in a transaction of its own, as soon as the file is not locked.
   * @param {Step} step
   * @param {() => unknown} action
   */
  async #commitAlone(step, action) {
    const { access } = this.#context;
    const outcome = await this.#attempt
      .withoutTimeout((resume) =>
        access.transaction([this.#attempt], (transaction) => {
          resume();
          return this.#commit(transaction, step, action);
        }),
      )
      .catch((error) => Promise.reject(this.#end(error)));
    if (!outcome) throw this.#end(new Snooze(0)); // The worker was stopped while the file was locked.
    if ("error" in outcome) throw outcome.error;
    return isPromise(outcome.result) ? this.#recordLater(step, outcome.result) : outcome.result;
  }

  /**
   * Runs `action` and its commit callback, records the result and ends the transaction. If `action`
   * returns a promise, that is the result, and nothing is recorded yet.
   * @param {Transaction} transaction
   * @param {Step} step
   * @param {() => unknown} action
   * @returns {{result?: unknown, error?: unknown}}
   */
  #commit(transaction, step, action) {
    let hasReturned = false;
    const call = () => {
      let value = action();
      while (typeof value === "function") {
        this.#guard(() => checkCallback(value));
        value = value(this.#attempt.job);
        this.#guard(() => checkCallbackResult(value));
      }
      hasReturned = true;
      if (!step.isComplete) this.#attempt.throwIfSignalled();
      if (!isPromise(value)) return value;
      const promise = Promise.resolve(value);
      promise.catch(() => {}); // If the transaction fails, nobody awaits this promise.
      return promise;
    };
    /** @param {unknown} value */
    const record = (value) => (isPromise(value) ? value : this.#record(step, value ?? null));
    try {
      return { result: transaction.commitStep(() => currentStep.run(step, call), record) };
    } catch (error) {
      // Only the function's own error is the handler's to catch.
      return hasReturned ? this.#adoptOrEnd(step, error) : { error };
    }
  }

  /**
   * Handles a step whose commit has failed and was rolled back. On MongoDB, the record of an earlier attempt can
   * arrive while the step runs, and that first result counts. Any other error ends the attempt.
   * @param {Step} step
   * @param {unknown} error
   */
  #adoptOrEnd({ name }, error) {
    try {
      const stored = String(error).includes("msg: EXISTS") && this.#lookUp(name);
      return stored || { error: this.#end(error) };
    } catch (lookUpError) {
      return { error: this.#end(lookUpError) };
    }
  }

  /**
   * Stores a result, and returns it as a replay will.
   * @param {Step} step
   * @param {unknown} value
   */
  #record({ name, refusal }, value) {
    if (refusal) throw refusal;
    const { db } = this.#context;
    const { id, token } = this.#attempt.job;
    let isConverted = false;
    try {
      const [placeholder, parameter] = bind(value, `the result of step '${name}'`);
      const [{ result }] = query(db, `SELECT ${placeholder} AS result`, parameter);
      if (typeof value === "string" && result !== value) {
        throw new TypeError(`The result of step '${name}' is text that the driver would change. Put it in an array.`);
      }
      isConverted = true;
      const sql = `INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ${placeholder})`;
      query(db, sql, id, token, name, parameter);
      return placeholder === "?" ? result : JSON.parse(result);
    } catch (error) {
      // A retry would repeat the function's effect, and get a result of the same kind.
      if (!isConverted || String(error).includes("msg: TOOBIG")) this.#attempt.decide(error, true);
      throw error;
    }
  }
}

module.exports = { Steps };
