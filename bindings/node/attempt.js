// One attempt at a job: the parts of its handler, its timeout and signal, and how it is settled.
"use strict";
const { inspect } = require("node:util");
const { isAsyncFunction, isNativeError } = require("node:util/types");
const { evaluate, inTransaction, query } = require("./connection.js");
const { bind, convertOption } = require("./convert.js");
const { isResourceError } = require("./drivers/observe.js");
const { checkCallback, checkCallbackResult, isPromise, Reject, Snooze } = require("./handler.js");
const { Steps } = require("./steps.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {import("./index.js").Job} Job */
/** @typedef {import("./transaction.js").Transaction} Transaction */

const REASON_LENGTH = 2000;
const DETAIL_LENGTH = 1_000_000;
const MAX_CAUSES = 100;
const FULL_TOPIC_DELAY_MS = 250;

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
 * Reads a message's map. Any program may have written it, so anything but a JSON object counts as empty.
 * @param {any} text
 * @returns {Record<string, unknown>}
 */
function parseMap(text) {
  try {
    const map = JSON.parse(text);
    return map !== null && typeof map === "object" && !Array.isArray(map) ? map : {};
  } catch {
    return {};
  }
}

/**
 * @typedef {object} Context What the attempts of a worker share.
 * @property {Connection} db
 * @property {import("./index.js").Handler} handler
 * @property {number} leaseMs
 * @property {number} [timeoutMs]
 * @property {() => boolean} isStopping
 * @property {(error: unknown) => void} halt Ends the worker with this error, once its running jobs have ended.
 * @property {(name: string) => Promise<void>} beforeStep Waits until a step of an async handler may start.
 * @property {<T>(attempt: Attempt, action: (transaction: Transaction) => T) => Promise<T | undefined>} withTransaction
 *   Begins a transaction, which `action` ends. It gives up if the worker is stopped while the file is locked.
 */

class Attempt {
  /** @type {"claimed" | "running" | "acknowledged" | "failed"} */
  state = "claimed";
  /** @type {unknown} Why the attempt failed. */
  error;
  /** @type {Error | undefined} Why the job was acknowledged without its result. */
  resultError;
  /** @type {Job} */
  job;
  /** The job's previous attempt ended without a settlement, so this job may be what kills workers. */
  wasLost;
  /** The handler has called a step, so the job cannot share a transaction. */
  usesSteps = false;
  /** @type {Transaction | undefined} The transaction in which the handler is running at this moment. */
  transaction;
  /** @type {Steps | undefined} */
  #steps;
  #hasProgress = false;
  #claimedAt = nowMs();
  #context;
  /** @type {any} The handler, then a promise or a function that it returned, then the result. */
  #next;
  /** @type {AbortController | undefined} */
  #controller;
  /** @type {Error | undefined} */
  #abortReason;
  #isLost = false;
  /** The attempt has met an error that may fail every other job too. */
  #haltsWorker = false;
  /** @type {((error: unknown) => void) | undefined} */
  #stopWaiting;
  #deadline = Infinity;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * @param {Context} context
   * @param {any} row A row of msg_claim.
   */
  constructor(context, { was_lost: wasLost, map, ...row }) {
    this.#context = context;
    this.#next = context.handler;
    this.wasLost = Boolean(wasLost);
    this.job = {
      ...row,
      map: parseMap(map),
      json: () => JSON.parse(row.value),
      step: (name, action, ...parameters) => this.#useSteps().run(name, action, parameters),
      sleep: (name, until) => this.#useSteps().sleep(name, until),
      progress: (value) => this.#reportProgress(value),
    };
    Object.defineProperty(this.job, "stopping", { get: context.isStopping });
    Object.defineProperty(this.job, "signal", { get: () => this.#signal() });
  }

  /** Tells whether the next part of the handler has to run outside of a transaction. */
  get isAsync() {
    return isAsyncFunction(this.#next) || isPromise(this.#next);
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
        const isCallback = this.state === "running";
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
    /** @param {[string, unknown]} result */
    const insert = ([placeholder, result]) => {
      const sql = `INSERT INTO msg_acks(id, token, allow_lapsed, result)
        VALUES (?, ?, 1, ${placeholder})`;
      query(db, sql, id, token, result);
    };
    try {
      insert(bind(this.#next ?? null));
    } catch (error) {
      if (!inTransaction(db) || this.#next === undefined || isResourceError(db, error)) throw error;
      insert(bind(null)); // A result that cannot be stored does not fail its job.
      const message = `Job ${id} is done, but its result cannot be stored. ${describe(error, REASON_LENGTH)}`;
      this.resultError = Object.assign(new Error(message, { cause: error }), { code: "MSG_RESULT_LOST" });
    }
    this.state = "acknowledged";
  }

  /** Lets the handler run again, because the transaction of its batch was rolled back. */
  reset() {
    this.state = "claimed";
    this.#next = this.#context.handler;
    this.#steps = undefined;
    this.resultError = undefined;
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
    this.error = nowMs() >= this.#deadline ? this.#timeoutError(error) : error;
    this.#stopClock();
    const fault = this.#findCause((cause) => isResourceError(this.#context.db, cause));
    this.#haltsWorker = fault !== undefined;
    if (fault) this.#context.halt(fault);
  }

  /** Tells whether the handler has taken its signal, reported progress or timed out, so that a check matters. */
  get isWatched() {
    return this.#controller !== undefined || this.#hasProgress || this.#abortReason !== undefined;
  }

  /** Asks whether the job is still this worker's. The extension also makes the writes that its thread cannot. */
  check() {
    const { db } = this.#context;
    const { id, token } = this.job;
    let state = "held";
    try {
      const ask = () => evaluate(db, "msg_claim_state(?, ?)", id, token);
      state = this.transaction ? this.transaction.ignoreWrites(ask) : ask();
      // This state is final, so only the store tells when the extension has given up the job.
      const sql = "SELECT 1 FROM msg_locks WHERE id = ? AND token = ?";
      if (state === "timed_out" && query(db, sql, id, token).length === 0) state = "lost";
    } catch {
      // The next check tries again. If the claim is lost meanwhile, the acknowledgement reports it.
    }
    if (this.state === "acknowledged" || this.state === "failed") return;
    this.#isLost ||= state === "cancelled" || state === "lost";
    this.#poll();
    if (!this.#isLost) return;
    const error = new Error(`Job ${id} was cancelled, or its lease was lost.`);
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
    return this.state !== "failed" || this.#haltsWorker || this.#delay() !== undefined;
  }

  /** The statement that returns the job for free. If it may have caused the worker's error, it goes last. */
  get release() {
    const parameters = [this.job.id, this.job.token, this.#haltsWorker ? 0 : null];
    return /** @type {[string, ...unknown[]]} */ (["SELECT msg_release(?, ?, ?, 1)", ...parameters]);
  }

  /** Settles a job that is not done. Unlike msg_acks, these functions reach MongoDB without writing to the file. */
  giveBack() {
    const { db } = this.#context;
    const { id, token } = this.job;
    if (this.state !== "failed" || this.#haltsWorker) return void query(db, ...this.release);
    const delay = this.#delay();
    try {
      if (delay !== undefined) return void query(db, "SELECT msg_snooze(?, ?, ?)", id, delay, token);
    } catch (error) {
      if (!String(error).includes("delay_ms")) throw error;
      this.fail(error); // The delay of the snooze is not valid.
    }
    const stacks = withCauses(this.error).map((error) => describe(error, DETAIL_LENGTH, true));
    const sql = `SELECT ${this.error instanceof Reject ? "msg_reject" : "msg_retry"}(?, ?, ?, ?)`;
    query(db, sql, id, describe(this.error, REASON_LENGTH), token, stacks.join("\nCaused by: "));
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
    return isDecided ? undefined : withCauses(this.error).find(matches);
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
    const { timeoutMs } = this.#context;
    if (this.state === "claimed" && timeoutMs !== undefined) {
      this.#deadline = nowMs() + timeoutMs;
      this.#timer = setTimeout(() => this.#timeOut(), timeoutMs);
      this.#setTimeout(timeoutMs);
    }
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
    this.#steps?.checkOutcome();
    // The handler has ended in time. Its commit callback and the wait for a lock do not count.
    this.#stopClock();
    checkCallback(value);
  }

  #stopClock() {
    if (this.#deadline === Infinity) return;
    clearTimeout(this.#timer);
    this.#deadline = Infinity;
    this.#setTimeout(null);
  }

  /** @param {number | null} ms After this time the extension stops renewing, and retries a hung job. */
  #setTimeout(ms) {
    evaluate(this.#context.db, "msg_claim_timeout(?, ?, ?)", this.job.id, this.job.token, ms);
  }

  /** @param {unknown} [cause] What the handler threw after its timeout. */
  #timeoutError(cause) {
    const error = new Error(
      `The handler exceeded its timeout of ${this.#context.timeoutMs} ms.`,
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
      if (this.state === "running" && !this.#abortReason) this.check();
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
