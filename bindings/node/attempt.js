// One attempt at a job: the steps of its handler, its timeout and signal, and how it is settled.
"use strict";
const { inspect } = require("node:util");
const { isAsyncFunction, isNativeError } = require("node:util/types");
const { nowMs, renew } = require("./claims.js");
const { query } = require("./connection.js");
const { bind, convertOption } = require("./convert.js");
/** @typedef {import("./index.js").Database} Database */
/** @typedef {import("./index.js").Job} Job */

const REASON_LENGTH = 2000;
const DETAIL_LENGTH = 1_000_000;
const MAX_CAUSES = 100;
const FULL_TOPIC_DELAY_MS = 250;
// The extension gives this advice only for a topic whose on_full is 'wait'.
const FULL_TOPIC = /msg: FULL: .*(would block the consumers|did not drain within wait_ms)/;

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
 * @typedef {object} Context What the attempts of a worker share.
 * @property {Database} db
 * @property {import("./index.js").Handler} handler
 * @property {number} leaseMs
 * @property {number} [timeoutMs]
 * @property {(job: Job, progress: import("./claims.js").Progress) => void} report
 * @property {() => void} receiveLosses Calls lose() without waiting for the event loop.
 */

class Attempt {
  /** @type {"claimed" | "running" | "acknowledged" | "failed"} */
  state = "claimed";
  /** @type {unknown} Why the attempt failed. */
  error;
  /** The time of the last renewal that the application's connection knows of. */
  renewedAt = nowMs();
  /** @type {Job} */
  job;
  #context;
  /** @type {any} The handler, then a promise or a function that it returned, then the result. */
  #step;
  /** @type {AbortController | undefined} */
  #controller;
  /** @type {Error | undefined} */
  #abortReason;
  #isLost = false;
  /** @type {((error: unknown) => void) | undefined} */
  #stopWaiting;
  #deadline = Infinity;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * @param {Context} context
   * @param {any} row A row of msg_claim.
   */
  constructor(context, row) {
    this.#context = context;
    this.#step = context.handler;
    this.job = { ...row, json: () => JSON.parse(row.value) };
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
    while (typeof this.#step === "function" && !this.isAsync) this.#advance(this.#call());
  }

  /** Acknowledges the job in the caller's transaction. */
  acknowledge() {
    const { id, token } = this.job;
    /** @param {[string, unknown]} result */
    const insert = ([placeholder, result]) => {
      const sql = `INSERT INTO msg_acks(id, token, allow_lapsed, result)
        VALUES (?, ?, 1, ${placeholder})`;
      query(this.#context.db, sql, id, token, result);
    };
    try {
      insert(bind(this.#step ?? null));
    } catch (error) {
      if (!this.#context.db.inTransaction || this.#step === undefined) throw error;
      insert(bind(null)); // A result that cannot be stored does not fail its job.
    }
    this.state = "acknowledged";
  }

  /** Lets the handler run again, because the transaction of its batch was rolled back. */
  reset() {
    this.state = "claimed";
    this.#step = this.#context.handler;
  }

  /** @param {unknown} error */
  fail(error) {
    this.state = "failed";
    this.error = nowMs() >= this.#deadline ? this.#timeoutError(error) : error;
    this.#stopClock();
  }

  /** Tells the handler that the job is no longer this worker's. */
  lose() {
    const error = new Error(`Job ${this.job.id} was cancelled, or its lease was lost.`);
    this.#isLost = true;
    this.#poll();
    this.#abort(Object.assign(error, { name: "AbortError", code: "MSG_LOST" }));
  }

  /** Tells whether the attempt ended in a way that costs no attempt and is no error. */
  get isPostponed() {
    return this.state !== "failed" || this.#delay() !== undefined;
  }

  /** Returns a job that is not done to the queue. */
  giveBack() {
    const { db, leaseMs } = this.#context;
    const { id, token } = this.job;
    const settle = () => {
      if (this.state !== "failed") {
        return query(db, "SELECT msg_release(?, ?, NULL, 1) AS count", id, token)[0].count;
      }
      const delay = this.#delay();
      if (delay !== undefined) {
        return query(db, "SELECT msg_snooze(?, ?, ?) AS count", id, delay, token)[0].count;
      }
      const reason = describe(this.error, REASON_LENGTH);
      const stacks = withCauses(this.error).map((error) => describe(error, DETAIL_LENGTH, true));
      const detail = stacks.join("\nCaused by: ");
      return query(db, "SELECT msg_retry(?, ?, ?, ?) AS count", id, reason, token, detail)[0].count;
    };
    try {
      if (!settle() && renew(db, [this.job], leaseMs).length === 0) settle();
    } catch (error) {
      if (this.#delay() === undefined || !String(error).includes("delay_ms")) throw error;
      this.fail(error); // The delay of the snooze is not valid.
      settle();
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
    const isFull = withCauses(this.error).some((e) => FULL_TOPIC.test(describe(e, REASON_LENGTH)));
    return isFull && !this.#abortReason ? FULL_TOPIC_DELAY_MS : undefined;
  }

  #call() {
    const { timeoutMs, report } = this.#context;
    if (this.state === "claimed" && timeoutMs !== undefined) {
      this.#deadline = nowMs() + timeoutMs;
      this.#timer = setTimeout(() => this.#timeOut(), timeoutMs);
      report(this.job, { timeout: { at: this.#deadline, reason: String(this.#timeoutError()) } });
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
    if (this.isAsync || this.#deadline === Infinity) return;
    // The handler has ended in time. Its commit callback and the wait for a lock do not count.
    this.#stopClock();
    this.#context.report(this.job, { timeout: null });
  }

  #stopClock() {
    clearTimeout(this.#timer);
    this.#deadline = Infinity;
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
    this.#context.report(this.job, { watched: true });
    // These two members also work in a handler that never yields to the event loop.
    const aborted = () => {
      this.#poll();
      this.#context.receiveLosses();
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

module.exports = { Attempt, Reject, Snooze };
