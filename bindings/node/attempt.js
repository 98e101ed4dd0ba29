// One attempt at a job: the parts of its handler, its timeout and signal, and how it is settled.
"use strict";
const { inspect } = require("node:util");
const { isAsyncFunction, isNativeError } = require("node:util/types");
const { atomically, evaluate, inTransaction, query } = require("./connection.js");
const { bind, convertOption } = require("./convert.js");
const { fileCodeOf } = require("./drivers/index.js");
const { checkCallback, checkCallbackResult, isPromise, NamedSnooze, Reject, Snooze } = require("./handler.js");
const { events, parseLike, withHidden } = require("./received.js");
const { completeStatement } = require("./statement.js");
const { completing } = require("./status.js");
const { Steps } = require("./steps.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {import("./index.js").Job} Job */
/** @typedef {import("./transaction.js").Transaction} Transaction */

const REASON_LENGTH = 2000;
const DETAIL_LENGTH = 1_000_000;
const MAX_CAUSES = 100;
const FULL_TOPIC_DELAY_MS = 250;
const NOT_COMMITTED =
  "The handler called job.completeStatement(), but no transaction with that statement has committed. " +
  "Run it in the transaction that writes your rows, await that transaction, and do not catch its errors.";

/** Reads a monotonic clock. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * Describes whatever was thrown, as text that both stores accept.
 * @param {any} error
 * @param {number} length
 * @param {boolean} [withStack]
 */
function describe(error, length, withStack) {
  let text = "The handler threw a value that cannot be shown.";
  try {
    // An error's other properties are left out, because they often hold a request's credentials.
    const isError = error instanceof Error || isNativeError(error);
    text = isError || typeof error === "string" ? String(error) : inspect(error, { depth: 0 });
    if (withStack && isError) {
      const stack = String(error.stack ?? "");
      text = stack.includes(text) ? stack : `${text}\n${stack}`;
    }
  } catch {
    // Its toString() or a getter has failed.
  }
  return Buffer.from(text.slice(0, length)).toString().replaceAll("\0", "?");
}

/**
 * Lists an error and its causes, each once.
 * @param {unknown} error
 */
function withCauses(error) {
  /** @type {Set<any>} */
  const found = new Set([error]);
  try {
    for (const next of found) {
      for (const cause of [next?.cause, ...(next instanceof AggregateError ? next.errors : [])]) {
        if (cause !== undefined && found.size < MAX_CAUSES) found.add(cause);
      }
    }
  } catch {
    // A getter has failed.
  }
  return [...found];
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

class Attempt {
  /** @type {"claimed" | "running" | "acknowledged" | "failed"} */
  state = "claimed";
  /** @type {unknown} Why the attempt failed. */
  error;
  /** @type {unknown} This error makes the job a dead letter at once, whatever else has failed. */
  fatalError;
  /** @type {Error | undefined} What went wrong although the job is done. */
  lateError;
  /** @type {Job} */
  job;
  /** The job's previous attempt ended without a settlement, so this job may be what kills workers. */
  wasLost;
  /** The handler has called a step, so the job cannot share a transaction. */
  usesSteps = false;
  /** The handler has called job.completeStatement(), so only that statement can make the job done. */
  isCompleting = false;
  /** The attempt has met an error that would fail every other job too. */
  haltsWorker = false;
  /** @type {Transaction | undefined} The transaction in which the handler is running at this moment. */
  transaction;
  /** @type {Steps | undefined} */
  #steps;
  #hasProgress = false;
  #claimedAt = nowMs();
  /** The job is a call whose caller stops waiting at this time. */
  #expiresAt;
  #context;
  #work;
  /** @type {any} The handler, then a promise or a function that it returned, then the result. */
  #next;
  /** @type {AbortController | undefined} */
  #controller;
  /** @type {Error | undefined} */
  #abortReason;
  #isLost = false;
  #isAskingStore = false;
  #completesWithResult = false;
  /** @type {((error: unknown) => void) | undefined} */
  #stopWaiting;
  #deadline = Infinity;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * @param {Context} context
   * @param {Work} work
   * @param {any} row A row of msg_claim.
   * @param {number} ageMs How long ago it was claimed.
   */
  constructor(context, work, row, ageMs) {
    const { id, token, topic, value, sender, attempts, key, group, msg, timestamp } = row;
    this.#context = context;
    this.#work = work;
    this.#next = work.handler;
    this.wasLost = Boolean(row.was_lost);
    this.#expiresAt = this.#claimedAt - ageMs + (row.call_timeout_ms ?? Infinity);
    this.job = /** @type {Job} */ ({
      id,
      token,
      topic,
      value,
      sender,
      attempts,
      key,
      group,
      map: parseLike(row.map, {}),
      json: () => JSON.parse(value),
      step: (name, action, ...parameters) => this.#useSteps().run(name, action, parameters),
      sleep: (name, until) => this.#useSteps().sleep(name, until),
      wait: (name, timeoutMs) => this.#useSteps().wait(name, timeoutMs),
      progress: (value) => this.#reportProgress(value),
      completeStatement: (result) => this.#completeStatement(result),
    });
    Object.defineProperty(this.job, "stopping", { get: context.isStopping, enumerable: true });
    Object.defineProperty(this.job, "signal", { get: () => this.#signal(), enumerable: true });
    withHidden(this.job, { msg, additional: parseLike(row.additional, []), timestamp });
    if (row.event_id !== null) events.set(this.job, { id: row.event_id, topic: row.event_topic });
  }

  /** Tells whether the job is a call that has not started and that nobody waits for any more. */
  get isExpired() {
    return this.state === "claimed" && this.#expiresAt < Infinity && nowMs() >= this.#expiresAt;
  }

  /** Tells whether the result is an answer, which has to commit with the acknowledgement. */
  get answers() {
    return this.#work.answers === true;
  }

  /** Tells whether the next part of the handler has to run outside of a transaction. */
  get isAsync() {
    return isAsyncFunction(this.#next) || isPromise(this.#next);
  }

  /** Tells whether the handler has ended without a commit callback, so that only its result is left. */
  get isFinished() {
    return this.state === "running" && typeof this.#next !== "function" && !isPromise(this.#next);
  }

  /** @returns {unknown} */
  get result() {
    return this.#next;
  }

  /** Awaits the asynchronous parts that come next. */
  async runAsync() {
    try {
      while (this.isAsync) {
        const promise = typeof this.#next === "function" ? this.#call() : this.#next;
        const value = await this.#wait(promise);
        if (this.#steps?.isRunning) await this.#wait(this.#steps.finish());
        this.#advance(value);
      }
    } catch (error) {
      this.failAfterSteps(error);
    }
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
      while (typeof this.#next === "function" && !this.isAsync) {
        const isCallback = this.state === "running" && !this.#next.isHandler;
        const value = this.#call();
        if (isCallback) checkCallbackResult(value);
        this.#advance(value);
      }
    } finally {
      this.transaction = undefined;
    }
  }

  /** Acknowledges the job in the caller's transaction. */
  acknowledge() {
    const { db } = this.#context;
    const { id, token } = this.job;
    if (this.isCompleting) {
      if (!this.#completionState()) throw new Error(NOT_COMMITTED);
      this.state = "acknowledged";
      return;
    }
    /** @param {[string, unknown]} result */
    const insert = ([placeholder, result]) => {
      const sql = `INSERT INTO msg_acks(id, token, allow_lapsed, result)
        VALUES (?, ?, 1, ${placeholder})`;
      query(db, sql, id, token, result);
    };
    if (this.answers) {
      const answer = bind(this.#next ?? null, "the responder's answer");
      // An exit acknowledges outside of a transaction.
      atomically(db, () => {
        query(db, `SELECT msg_reply(?, ${answer[0]})`, id, answer[1]);
        insert(answer);
      });
      this.state = "acknowledged";
      return;
    }
    try {
      insert(bind(this.#next ?? null));
    } catch (error) {
      if (!inTransaction(db) || this.#next === undefined || fileCodeOf(error)) throw error;
      insert(bind(null)); // A result that cannot be stored does not fail its job.
      this.#noteLostResult(describe(error, REASON_LENGTH), { cause: error });
    }
    this.state = "acknowledged";
  }

  /** Tells whether the handler has left the job to a transaction of its own. A commit callback may also be that. */
  get awaitsCompletion() {
    return this.isCompleting && (this.isFinished || this.#completionState() !== null);
  }

  /** Decides the ending of a handler that has called job.completeStatement(). Returns false while it is open. */
  endCompletion() {
    const state = this.#completionState();
    if (state === "pending") return false;
    if (completing.get(this.job.id) === this.job.token) completing.delete(this.job.id);
    if (state === null) {
      if (this.state === "running") this.fail(new Error(NOT_COMMITTED));
      return true;
    }
    this.#completionState(true);
    const done = `Job ${this.job.id} is done, but`;
    if (this.state === "failed") {
      this.lateError = new Error(`${done} its handler has failed after that.`, { cause: this.error });
    } else if (typeof this.#next === "function") {
      this.lateError = new Error(`${done} its commit callback has not run. Write before job.completeStatement().`);
    } else if (this.#next !== undefined && !isPromise(this.#next) && !this.#completesWithResult) {
      this.#noteLostResult("Pass it to job.completeStatement(result) instead of returning it.");
    }
    this.state = "acknowledged";
    return true;
  }

  /** Lets the handler run again, because the transaction of its batch was rolled back. */
  reset() {
    this.state = "claimed";
    this.#next = this.#work.handler;
    this.#steps = this.lateError = undefined;
    this.isCompleting = false;
  }

  /**
   * Fails the attempt, but first lets runAsync() wait for the running steps, so that a retry does not repeat them.
   * @param {unknown} error
   */
  failAfterSteps(error) {
    const ending = this.#steps ? this.#steps.stop(error) : error;
    if (this.#steps?.isRunning && !this.#isLost) this.#next = Promise.resolve();
    else this.fail(ending);
  }

  /** @param {unknown} error */
  fail(error) {
    this.state = "failed";
    this.error = this.fatalError ?? (nowMs() >= this.#deadline ? this.#timeoutError(error) : error);
    this.#stopClock();
  }

  /** Returns the failure or one of its causes, if that may be about the worker's own file. */
  get fileError() {
    return this.state === "failed" ? this.#findCause((cause) => fileCodeOf(cause) !== undefined) : undefined;
  }

  /**
   * Stops the job's clock during a wait for the server, which is not the handler's time.
   * @template T
   * @param {(resume: () => void) => Promise<T>} wait It calls `resume` before it runs the handler's code.
   */
  async withoutTimeout(wait) {
    const leftMs = this.#deadline - nowMs();
    let isStopped = !this.#context.access.isLocal && leftMs > 0 && leftMs < Infinity;
    const resume = () => {
      if (isStopped && this.state === "running") this.#startClock(leftMs);
      isStopped = false;
    };
    if (isStopped) this.#stopClock();
    return wait(resume).finally(resume);
  }

  /**
   * Tells whether the handler has taken its signal, reported progress or timed out, so that a check matters.
   * After its end, a check could take the second connection's settlement for a loss.
   */
  get isWatched() {
    if (this.state !== "running" || this.isFinished) return false;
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
    if (this.state === "acknowledged" || this.state === "failed") return;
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

  /** Checks the claim unless it is too young to need a renewal. */
  checkIfOld() {
    if (nowMs() - this.#claimedAt >= this.#context.leaseMs / 3) this.check();
  }

  /** Tells whether the attempt ended in a way that costs no attempt and is not the job's error. */
  get isPostponed() {
    return this.state !== "failed" || this.haltsWorker || this.#delay() !== undefined;
  }

  /**
   * The statement that settles a job that is not done. Unlike msg_acks, these functions reach MongoDB
   * without writing to the file.
   * @returns {[string, ...unknown[]]}
   */
  get ending() {
    const { id, token } = this.job;
    // A job that may have caused the worker's error goes behind the others.
    if (this.haltsWorker) return ["SELECT msg_release(?, ?, 0, 1)", id, token];
    if (this.state !== "failed") return ["SELECT msg_release(?, ?, NULL, 1)", id, token];
    const delay = this.#delay();
    const names = this.error instanceof NamedSnooze ? this.error.names : [null, null];
    if (delay !== undefined) return ["SELECT msg_snooze(?, ?, ?, NULL, ?, ?)", id, delay, token, ...names];
    const stacks = withCauses(this.error).map((error) => describe(error, DETAIL_LENGTH, true));
    const sql = `SELECT ${this.fatalError || this.error instanceof Reject ? "msg_reject" : "msg_retry"}(?, ?, ?, ?)`;
    return [sql, id, describe(this.error, REASON_LENGTH), token, stacks.join("\nCaused by: ")];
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
        this.error = error;
      }
    }
    const isFull = this.#findCause((cause) => /msg: FULL: .* \[WOULD_WAIT\]/s.test(describe(cause, REASON_LENGTH)));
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
    if (this.state !== "running" || this.isFinished) {
      throw new Error(`job.completeStatement() came after the end of job ${this.job.id}'s handler. Await it.`);
    }
    this.#steps?.checkCompletion();
    this.#poll();
    if (this.#abortReason) throw this.#abortReason;
    this.isCompleting = true;
    completing.set(this.job.id, this.job.token);
    this.#completesWithResult = result !== undefined;
    return completeStatement(this.job, result);
  }

  /** @returns {"pending" | "committed" | null} */
  #completionState(forgets = false) {
    return evaluate(this.#context.db, "msg_completion_state(?, ?, ?)", this.job.id, this.job.token, +forgets);
  }

  /**
   * @param {string} reason
   * @param {ErrorOptions} [options]
   */
  #noteLostResult(reason, options) {
    const error = new Error(`Job ${this.job.id} is done, but its result cannot be stored. ${reason}`, options);
    this.lateError = Object.assign(error, { code: "MSG_RESULT_LOST" });
  }

  #useSteps() {
    this.usesSteps = true;
    return (this.#steps ??= new Steps(this.#context, this));
  }

  /** @param {unknown} value */
  #reportProgress(value) {
    const [placeholder, parameter] = bind(value ?? null, "the job's progress");
    evaluate(this.#context.db, `msg_progress(?, ?, ${placeholder})`, this.job.id, this.job.token, parameter);
    this.#hasProgress = true;
  }

  /**
   * Waits for a promise, unless the job is given up after its timeout.
   * @param {PromiseLike<unknown>} promise
   */
  #wait(promise) {
    return new Promise((resolve, reject) => {
      this.#stopWaiting = reject;
      promise.then(resolve, reject);
    });
  }

  #call() {
    const { timeoutMs } = this.#work;
    // The extension gives back a job that could not start because another one was hanging.
    if (this.state === "claimed" && timeoutMs !== undefined && !this.#startClock(timeoutMs)) throw new Snooze(0);
    this.state = "running";
    const next = this.#next;
    return next(this.job);
  }

  /** @param {unknown} value What the handler or its commit callback returned. */
  #advance(value) {
    this.#next = value;
    if (isPromise(value)) {
      // If the transaction fails, nobody awaits this promise.
      this.#next = Promise.resolve(value);
      this.#next.catch(() => {});
      return;
    }
    this.#poll();
    if (this.#abortReason) throw this.#abortReason;
    if (typeof value === "function" && this.#next.isHandler) return; // A task's async schema has come first.
    this.#steps?.checkOutcome();
    // The handler has ended in time. Its commit callback and the wait for a lock do not count.
    this.#stopClock();
    checkCallback(value);
  }

  /**
   * Returns whether the extension still holds the claim.
   * @param {number} leftMs
   */
  #startClock(leftMs) {
    const { timeoutMs = 0 } = this.#work;
    this.#deadline = nowMs() + leftMs;
    this.#timer = setTimeout(() => this.#timeOut(), leftMs);
    return this.#setTimeout(timeoutMs, Math.floor(timeoutMs - leftMs));
  }

  #stopClock() {
    if (this.#deadline === Infinity) return;
    clearTimeout(this.#timer);
    this.#deadline = Infinity;
    this.#setTimeout(null);
  }

  /** @param {number | null} ms After this time the extension stops renewing, and retries a hung job. */
  #setTimeout(ms, elapsedMs = 0) {
    return evaluate(this.#context.db, "msg_claim_timeout(?, ?, ?, ?)", this.job.id, this.job.token, ms, elapsedMs);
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
    if (nowMs() >= this.#deadline) this.#timeOut();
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

module.exports = { Attempt, nowMs };
