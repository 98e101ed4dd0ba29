// One attempt at a job: the steps of its handler, its timeout and signal, and how it is settled.
"use strict";
const { inspect } = require("node:util");
const { isAsyncFunction, isGeneratorFunction, isNativeError, isPromise: isNativePromise } = require("node:util/types");
const { evaluate, inTransaction, query } = require("./connection.js");
const { bind, convertOption } = require("./convert.js");
const { isResourceError } = require("./drivers/observe.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {import("./index.js").Job} Job */

const REASON_LENGTH = 2000;
const DETAIL_LENGTH = 1_000_000;
const MAX_CAUSES = 100;
const FULL_TOPIC_DELAY_MS = 250;
const CALLBACK_ADVICE =
  "A commit callback must be synchronous, because its transaction cannot stay open across an await. " +
  "Await in the handler, and return a function that only writes.";

/** Reads a monotonic clock. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

class Reject extends Error {
  name = "Reject";
}

class Snooze extends Error {
  /** @param {number | string | Date} delayMs */
  constructor(delayMs) {
    super(`The job is postponed by ${delayMs}.`);
    this.delayMs = delayMs;
  }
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

/** @param {any} value */
function isPromise(value) {
  return typeof value?.then === "function";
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
  #claimedAt = nowMs();
  #context;
  /** @type {any} The handler, then a promise or a function that it returned, then the result. */
  #step;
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
    this.#step = context.handler;
    this.wasLost = Boolean(wasLost);
    this.job = { ...row, map: parseMap(map), json: () => JSON.parse(row.value) };
    Object.defineProperty(this.job, "stopping", { get: context.isStopping });
    Object.defineProperty(this.job, "signal", { get: () => this.#signal() });
  }

  /** Tells whether the next step has to run outside of a transaction. */
  get isAsync() {
    return isAsyncFunction(this.#step) || isPromise(this.#step);
  }

  /** Awaits the asynchronous steps that come next. */
  async runAsync() {
    try {
      while (this.isAsync) {
        const promise = typeof this.#step === "function" ? this.#call() : this.#step;
        const value = await new Promise((resolve, reject) => {
          this.#stopWaiting = reject;
          promise.then(resolve, reject);
        });
        this.#advance(value);
      }
    } catch (error) {
      this.fail(error);
    }
  }

  /** Runs the synchronous steps that come next, in the caller's transaction. */
  runSync() {
    if (this.#abortReason) throw this.#abortReason;
    while (typeof this.#step === "function" && !this.isAsync) {
      const isCallback = this.state === "running";
      const value = this.#call();
      if (isCallback && isPromise(value)) {
        // Another thenable may be a query that only then() would start.
        if (isNativePromise(value)) value.catch(() => {});
        throw new TypeError(`The commit callback returned a promise. ${CALLBACK_ADVICE}`);
      }
      this.#advance(value);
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
      insert(bind(this.#step ?? null));
    } catch (error) {
      if (!inTransaction(db) || this.#step === undefined || isResourceError(db, error)) throw error;
      insert(bind(null)); // A result that cannot be stored does not fail its job.
      const message = `Job ${id} is done, but its result cannot be stored. ${describe(error, REASON_LENGTH)}`;
      this.resultError = Object.assign(new Error(message, { cause: error }), { code: "MSG_RESULT_LOST" });
    }
    this.state = "acknowledged";
  }

  /** Lets the handler run again, because the transaction of its batch was rolled back. */
  reset() {
    this.state = "claimed";
    this.#step = this.#context.handler;
    this.resultError = undefined;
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

  /** Tells whether the handler has taken its signal or has timed out, so that a check matters. */
  get isWatched() {
    return this.#controller !== undefined || this.#abortReason !== undefined;
  }

  /** Asks whether the job is still this worker's. The extension also makes the renewals that its thread cannot. */
  check() {
    const { db } = this.#context;
    const { id, token } = this.job;
    let state = "held";
    try {
      state = evaluate(db, "msg_claim_state(?, ?)", id, token);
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

  #call() {
    const { timeoutMs } = this.#context;
    if (this.state === "claimed" && timeoutMs !== undefined) {
      this.#deadline = nowMs() + timeoutMs;
      this.#timer = setTimeout(() => this.#timeOut(), timeoutMs);
      this.#setTimeout(timeoutMs);
    }
    this.state = "running";
    const step = this.#step;
    return step(this.job);
  }

  /** @param {unknown} value What a step returned. */
  #advance(value) {
    this.#step = value;
    if (isPromise(value)) {
      // If the transaction fails, nobody awaits this promise.
      this.#step = Promise.resolve(value);
      this.#step.catch(() => {});
      return;
    }
    this.#poll();
    if (this.#abortReason) throw this.#abortReason;
    // The handler has ended in time. Its commit callback and the wait for a lock do not count.
    this.#stopClock();
    if (isAsyncFunction(value) || isGeneratorFunction(value)) {
      throw new TypeError(`The commit callback is async or a generator. ${CALLBACK_ADVICE}`);
    }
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

module.exports = { Attempt, nowMs, Reject, Snooze };
