// job.step(), job.sleep() and job.wait() for one attempt. The extension stores the steps in msg_steps.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { isAsyncFunction, isDate } = require("node:util/types");
const { CaughtFailures, PREFIX, StepFailed } = require("./caught.js");
const { isTemporary, milliseconds, query } = require("./connection.js");
const { bindResult, refuseTimestamp } = require("./convert.js");
const { checkCallback, checkCallbackResult, isPromise, NamedSnooze, Snooze } = require("./handler.js");
const { parseJson, revive } = require("./json.js");
const { StepPromises } = require("./promises.js");
/** @typedef {import("./transaction.js").Transaction} Transaction */
/**
 * @typedef {object} Step A step whose function has to run.
 * @property {string} name
 * @property {boolean} [isExplicit] It comes from job.step(), and is not the record of a sleep, a wait or a failure.
 * @property {boolean} [isParallel] Another step of the handler has run at the same time.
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
const LIST = "SELECT name FROM msg_steps WHERE id = ?";
const LOOK_UP = "SELECT result, result_type FROM msg_steps WHERE id = ? AND name = ?";
const LOOK_UP_SIGNAL = "SELECT value AS result, value_type AS result_type FROM msg_signals WHERE id = ? AND name = ?";
/** @type {AsyncLocalStorage<Step>} This tells a step inside another from one that runs in parallel. */
const currentStep = new AsyncLocalStorage();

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
function storedIn([row], parse = parseResult) {
  return row && { result: row.result_type === "json" ? parse(row.result) : row.result };
}

/**
 * Each bigint of a step has a tag, and earlier releases wrote large numbers without an exponent.
 * @param {string} json
 */
function parseResult(json) {
  return revive(JSON.parse(json), json);
}

class Steps {
  #context;
  #attempt;
  /** @type {Set<string>} */
  #names = new Set();
  /** @type {Set<Step>} The steps that have started and not ended. */
  #running = new Set();
  /** @type {Set<string>} */
  #signals = new Set();
  #caught = new CaughtFailures();
  /** @type {Promise<unknown> | undefined} The last record of a caught failure, which later steps wait for. */
  #recording;
  #promises;
  #onStepEnd = () => {};

  /**
   * @param {import("./attempt.js").Context} context
   * @param {import("./attempt.js").Attempt} attempt
   */
  constructor(context, attempt) {
    this.#context = context;
    this.#attempt = attempt;
    const steps = { finish: () => this.finish(), isInStep: () => this.#callingStep !== undefined };
    this.#promises = new StepPromises(context.access, attempt, steps);
  }

  /**
   * Returns the step's result. That is a promise, unless both the handler and the function are synchronous.
   * @param {string} name
   * @param {Function} action
   * @param {unknown[]} parameters
   */
  run(name, action, parameters) {
    /** @type {Step} */
    const step = { name, isExplicit: true, mayBeStored: !this.#attempt.transaction };
    return this.#call(step, () => {
      const stored = this.#guard(() => {
        if (typeof action !== "function") throw new TypeError("The second argument of job.step() must be a function.");
        this.#begin(name);
        return step.mayBeStored ? undefined : this.#lookUpOutcome(name);
      });
      if (stored && isAsyncFunction(action)) return Promise.resolve().then(() => this.#replay(name, stored));
      if (stored) return this.#replay(name, stored);
      for (const other of this.#running) if (other.isExplicit) other.isParallel = step.isParallel = true;
      return this.#start(step, () => action(...parameters), isAsyncFunction(action));
    });
  }

  /**
   * @param {string} name
   * @param {number | string | Date} until
   */
  sleep(name, until) {
    /** @param {Deadline} current */
    const snoozeUnlessOver = (current) => {
      if (current.time > Date.now()) throw this.#snooze(current, { sleep: name });
    };
    return this.#call({ name, pause: `sleep '${name}'` }, () => {
      const deadline = this.#storeDeadline(name, until, "Sleep");
      snoozeUnlessOver(deadline);
      return deadline.recorded?.then((time) => snoozeUnlessOver({ time })) ?? this.#recording?.then(() => {});
    });
  }

  /**
   * Postpones the job until the signal or the deadline has come. Then it records the outcome.
   * @param {string} signal
   * @param {number | string | Date} [timeoutMs]
   */
  wait(signal, timeoutMs) {
    this.#guard(() => checkName(signal, "wait", MAX_SIGNAL_NAME_BYTES));
    if (this.#signals.has(signal)) {
      throw this.#end(new Error(`The job has already waited for '${signal}'. In a loop, put the round into the name.`));
    }
    this.#signals.add(signal);
    return this.#call({ name: signal, pause: `wait for '${signal}'`, hasValue: true }, () => {
      const deadline = this.#storeDeadline(`signal:${signal}:deadline`, timeoutMs ?? NO_TIMEOUT, "Wait");
      return this.#outcomeOfWait(signal, deadline);
    });
  }

  /**
   * Runs a step, a sleep or a wait, and passes its outcome to the handler. Only a synchronous handler, which nothing
   * else can stop, gets the error that postpones its job.
   * @param {Step & {pause?: string, hasValue?: boolean}} step `pause` names a sleep or a wait in an error.
   * @param {() => unknown} action
   */
  #call(step, action) {
    const [isSync, wasPostponed] = [this.#attempt.transaction !== undefined, this.#promises.snooze !== undefined];
    /** @type {(error: unknown, isCaught: () => boolean) => void} */
    const noteFailure = (error, isCaught) => {
      if (step.isExplicit && !step.isParallel) this.#caught.add(step.name, error, isCaught);
    };
    let outcome;
    let postpones = false;
    try {
      outcome = action();
    } catch (error) {
      postpones = error instanceof Snooze;
      if (postpones) this.#end(error);
      else noteFailure(error, () => true);
      if (isSync || !this.#promises.suspends(error)) throw error;
      outcome = Promise.reject(error);
    }
    if (isSync && !isPromise(outcome)) return outcome;
    const promise = this.#promises.create(Promise.resolve(outcome), noteFailure);
    const mustBeAwaited = !wasPostponed && (postpones || step.hasValue);
    if (step.pause && mustBeAwaited) this.#promises.requireAwait(promise, step.pause, postpones);
    return promise;
  }

  /**
   * Returns what an earlier run has stored for a step, or throws its stored failure.
   * @param {string} name
   * @param {{result: any}} stored
   */
  #replay(name, { result }) {
    if (this.#caught.storedName(name)) throw new StepFailed(name, result);
    return result;
  }

  /**
   * @param {string} signal
   * @param {Deadline} deadline
   */
  #outcomeOfWait(signal, deadline) {
    const name = `signal:${signal}:outcome`;
    const stored = this.#guard(() => this.#lookUp(name));
    if (stored) return this.#recording?.then(() => stored.result) ?? stored.result;
    /** @param {Deadline} current */
    const outcome = (current) => {
      const isOver = current.time <= Date.now();
      const found = this.#guard(() => storedIn(this.#read(LOOK_UP_SIGNAL, signal), parseJson));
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
    // The first wait of a race is not awaited yet when the second one postpones the job.
    const skipped = this.#promises.refuseSkippedPause();
    if (skipped) return skipped;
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
      this.#begin(name);
      const stored = this.#lookUp(name);
      if (stored) return { time: checked(stored.result) };
      const time = checked(this.#deadlineOf(`The time of ${kind.toLowerCase()} '${name}'`, until));
      const result = this.#start({ name }, () => time, false);
      if (!isPromise(result)) return { time: checked(result) };
      const recorded = Promise.resolve(result).then(checked, (error) => Promise.reject(this.#end(error)));
      recorded.catch(() => {}); // The attempt has ended, whether or not anybody awaits this.
      return { time, recorded };
    });
  }

  /** Returns the running step from whose function this call comes. */
  get #callingStep() {
    const step = currentStep.getStore();
    return step && this.#running.has(step) ? step : undefined;
  }

  get isRunning() {
    return this.#running.size > 0;
  }

  /** Tells whether a step is running, or its outcome has yet to reach its promise. */
  get isUnfinished() {
    return this.isRunning || this.#promises.hasPending;
  }

  /** Waits for the running steps, and for those that the handler has chained to them. */
  async finish() {
    do {
      if (this.isRunning) await new Promise((resolve) => (this.#onStepEnd = () => resolve(undefined)));
      await nextTurn();
    } while (this.isRunning);
  }

  /** Throws if the steps do not allow the job to be acknowledged. */
  checkOutcome() {
    this.#promises.noteHandlerReturn();
    this.#attempt.throwIfDecided();
    if (!this.isRunning) return;
    const [{ name }] = this.#running;
    throw new TypeError(`The handler ended before its step '${name}'. Make the handler async, and await the step.`);
  }

  /** Throws if the steps do not allow the handler to complete its job now. */
  checkCompletion() {
    this.#promises.refuseSkippedPause();
    this.#attempt.throwIfDecided();
    const [step] = this.#running;
    if (step) {
      const advice = "Call it after the steps, and write a step's rows in its commit callback.";
      const error = new Error(`job.completeStatement() came during step '${step.name}'. ${advice}`);
      if (this.#callingStep) this.#callingStep.refusal = error;
      this.#end(error);
    }
    this.checkOutcome();
  }

  /** @type {StepPromises["noteHandlerError"]} */
  noteHandlerError(error, isFinal) {
    this.#promises.noteHandlerError(error, isFinal);
  }

  /** @param {unknown} error The attempt ends with this, even if the handler catches it. */
  #end(error) {
    return this.#promises.end(error);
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
   * Checks that a step may start now, and records the failures that the handler has caught before it.
   * @param {string} name
   */
  #begin(name) {
    this.#check(name);
    for (const record of this.#caught.takeRecords()) {
      if (Buffer.byteLength(record.name) > MAX_NAME_BYTES) {
        throw new TypeError(`The record '${record.name}' exceeds ${MAX_NAME_BYTES} bytes. Shorten the step's name.`);
      }
      const result = this.#start({ name: record.name }, () => record.failure, false);
      if (!isPromise(result)) continue;
      const recording = (this.#recording = Promise.resolve(result).catch((error) => Promise.reject(this.#end(error))));
      recording.then(() => this.#recording === recording && (this.#recording = undefined), () => {});
    }
  }

  /** @param {string} name */
  #check(name) {
    const { job, isActive, transaction, isCompleting } = this.#attempt;
    checkName(name);
    if (name.startsWith(PREFIX)) throw new TypeError(`Rename step '${name}', because '${PREFIX}' marks a failure.`);
    const outer = this.#callingStep;
    if (outer) {
      outer.refusal = new Error(`Step '${name}' is inside step '${outer.name}'. Call it from the handler instead.`);
      throw outer.refusal;
    }
    if (this.#promises.snooze) throw this.#promises.snooze;
    this.#attempt.throwIfDecided();
    if (!isActive) this.#throwIfAborted();
    if (!isActive) throw new Error(`Step '${name}' came after the end of job ${job.id}'s handler. Await it.`);
    if (this.#names.has(name)) {
      const error = new Error(`Job ${job.id} has two steps named '${name}'. In a loop, put the round into the name.`);
      // After a stored failure, every retry would come here again.
      throw this.#attempt.decide(error, this.#caught.storedName(name) !== undefined);
    }
    if (isCompleting) throw new Error(`Step '${name}' came after job.completeStatement(). Complete the job last.`);
    this.#names.add(name);
    transaction?.checkStep(name);
    this.#throwIfAborted();
  }

  #throwIfAborted() {
    try {
      this.#attempt.throwIfAborted();
    } catch (error) {
      throw (this.#promises.interruption = error);
    }
  }

  /** @param {string} name */
  #lookUp(name) {
    return storedIn(this.#read(LOOK_UP, name));
  }

  /** @param {string} name A step of the handler, which may have a stored result or a stored failure. */
  #lookUpOutcome(name) {
    if (this.#caught.needsList && !this.#caught.setList(this.#read(LIST))) return undefined;
    return this.#lookUp(this.#caught.storedName(name) ?? name);
  }

  /**
   * Reads the job's steps or signals at once. A locked file or an outage snoozes the job.
   * @param {string} sql
   * @param {string[]} parameters They follow the job's id.
   */
  #read(sql, ...parameters) {
    const { db, access } = this.#context;
    try {
      // During a known outage this call fails at once, but a read outside of a transaction would wait.
      if (!access.isLocal && !this.#attempt.transaction) query(db, "SELECT msg_ping()");
      return query(db, sql, this.#attempt.job.id, ...parameters);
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
    refuseTimestamp(subject, until);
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
    if (!isPromise(result)) return result;
    return Promise.resolve(result).finally(() => {
      this.#running.delete(step);
      this.#onStepEnd();
    });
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
    if (stored) return this.#replay(step.name, stored);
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
    await this.#recording;
    await pause();
    if (!(await access.untilTransactionEnds(query(db, "PRAGMA busy_timeout")[0].timeout))) {
      throw new Error(`The connection has a transaction or an iterator open. End it before step '${name}'.`);
    }
    if (!mayBeStored) return undefined;
    const skipped = this.#promises.refuseSkippedPause();
    if (skipped) throw skipped;
    const { id } = this.#attempt.job;
    const lookUp = async () => {
      if (this.#caught.needsList && !this.#caught.setList(await access.read(LIST, id))) return [];
      return access.read(LOOK_UP, id, this.#caught.storedName(name) ?? name);
    };
    const rows = await this.#attempt.withoutTimeout(() => access.persist(lookUp));
    if (!rows) throw new Snooze(0); // The worker was stopped during an outage.
    this.#throwIfAborted();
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
        access.transaction(this.#attempt, (transaction) => {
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
    if (String(error).includes("msg: LOCKED")) this.#promises.interruption = error;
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
      const [placeholder, parameter] = bindResult(value, `the result of step '${name}'`);
      const [{ result }] = query(db, `SELECT ${placeholder} AS result`, parameter);
      if (placeholder === "?" && typeof value === "string" && result !== value) {
        throw new TypeError(`The result of step '${name}' is text that the driver would change. Put it in an array.`);
      }
      isConverted = true;
      const sql = `INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ${placeholder})`;
      query(db, sql, id, token, name, parameter);
      return placeholder === "?" ? result : parseResult(result);
    } catch (error) {
      // A retry would repeat the function's effect, and get a result of the same kind.
      if (!isConverted || String(error).includes("msg: TOOBIG")) this.#attempt.decide(error, true);
      throw error;
    }
  }
}

exports.Steps = Steps;
