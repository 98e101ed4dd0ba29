// The worker loop: claim a job, run its handler, and acknowledge in the handler's transaction.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { format } = require("node:util");
const { isAsyncFunction, isGeneratorFunction } = require("node:util/types");
const { Background } = require("./background.js");
const { encodeOptions, query, storeOf } = require("./connection.js");
/** @typedef {import("./index.js").Job} Job */

// A new job ends a wait at once. This limit only decides how soon an idle worker notices stop().
const WAIT_MS = 500;
const POLL_MS = 20;
const REASON_LENGTH = 2000;
const MAX_TIMER_MS = 2 ** 31 - 1;
const TEMPORARY_ERROR = /msg: (BUSY|UNAVAILABLE)|database is locked/;
const CLAIM =
  'SELECT id, token, topic, value, sender, attempts, "key", "group" FROM msg_claim(?, 1, ?, ?)';
const ACK = "INSERT INTO msg_acks(id, token) VALUES (?, ?)";

/** @type {(error: unknown, job?: Job) => void} */
function printError(error, job) {
  const what = job ? `Job ${job.id} on '${job.topic}' (attempt ${job.attempts})` : "A claim";
  console.error("sqlite-msg: %s failed:", what, error);
}

/**
 * A lease outlasts a normal exit, so these functions release the jobs that are being handled.
 * @type {Set<() => void>}
 */
const exitReleases = new Set();
process.prependListener("exit", () => exitReleases.forEach((release) => release()));

class Snooze extends Error {
  /** @param {number | string} delayMs */
  constructor(delayMs) {
    super(`The job is postponed by ${delayMs}.`);
    this.delayMs = delayMs;
  }
}

/**
 * Wraps a SQL function that runs a handler written in SQL.
 * @param {string} name
 * @returns {typeof import("./index.js").work}
 */
function handlerFunction(name) {
  return (db, topic, sql, options) => {
    const call = `SELECT ${name}(?, ?, json_insert(?, '$.idle_ms', 0)) AS done`;
    return query(db, call, topic, sql, encodeOptions(options ?? {}))[0].done;
  };
}

const work = handlerFunction("msg_work");
const serve = handlerFunction("msg_serve");

class Worker {
  #db;
  #topic;
  #handler;
  #options;
  #stopped = false;

  /**
   * @param {import("./index.js").Database} db
   * @param {string} topic
   * @param {import("./index.js").Handler} handler
   * @param {import("./index.js").WorkerOptions} [options]
   */
  constructor(db, topic, handler, options = {}) {
    const { leaseMs, idleMs, handleSignals = true } = options;
    const onError = options.onError ?? printError;
    this.#options = { leaseMs, idleMs, handleSignals, onError };
    const known = Object.keys(this.#options);
    const unknown = Object.keys(options).find((name) => !known.includes(name));
    if (unknown) throw new TypeError(`'${unknown}' is not an option. Use ${known.join(", ")}.`);
    for (const [name, value] of Object.entries({ leaseMs, idleMs })) {
      if (value !== undefined && !(Number.isSafeInteger(value) && value >= 0)) {
        throw new RangeError(`${name} must be a whole number of milliseconds, not ${value}.`);
      }
    }
    if (typeof handler !== "function") {
      throw new TypeError("The handler must be a function that takes a job.");
    }
    if (isGeneratorFunction(handler)) {
      throw new TypeError("The handler is a generator, which would never run. Remove its `*`.");
    }
    this.#db = db;
    this.#topic = topic;
    this.#handler = handler;
  }

  stop() {
    this.#stopped = true;
  }

  async run() {
    const db = this.#db;
    if (db.inTransaction) throw new Error("A worker cannot start inside a transaction. Commit first.");
    const { idleMs = Infinity, handleSignals } = this.#options;
    const leaseMs = this.#options.leaseMs ?? query(db, "SELECT msg_config('lease_ms') AS ms")[0].ms;
    const background = storeOf(db).refusal ? undefined : new Background(db);

    // After the first signal the listeners are gone, so a second one has its usual effect.
    const signals = handleSignals ? ["SIGINT", "SIGTERM"] : [];
    const unlisten = () => signals.forEach((signal) => process.off(signal, onSignal));
    const onSignal = () => {
      unlisten();
      this.stop();
    };
    signals.forEach((signal) => process.on(signal, onSignal));

    let done = 0;
    let idleAt = performance.now() + idleMs;
    try {
      while (!this.#stopped) {
        const waitMs = Math.min(WAIT_MS, Math.max(0, Math.ceil(idleAt - performance.now())));
        const job = await this.#claim(background, leaseMs, waitMs);
        if (job) {
          const parameters = [job.id, leaseMs, job.token];
          const intervalMs = Math.min(leaseMs / 3, MAX_TIMER_MS);
          background?.repeat({ sql: "SELECT msg_extend(?, ?, ?)", parameters }, intervalMs);
          if (await this.#process(job, performance.now() + leaseMs)) done++;
          idleAt = performance.now() + idleMs;
          // A signal that came during a synchronous handler is seen in the next poll phase, which
          // lies between two turns of the event loop.
          await nextTurn();
          await nextTurn();
        } else if (waitMs === 0) {
          break;
        }
      }
    } finally {
      await background?.close();
      unlisten();
    }
    return done;
  }

  /**
   * Returns the next job, if there is one. It outlasts a locked file or an outage.
   * @param {Background | undefined} background Without one, the worker polls.
   * @param {number} leaseMs
   * @param {number} waitMs
   * @returns {Promise<Job | undefined>}
   */
  async #claim(background, leaseMs, waitMs) {
    while (!this.#stopped) {
      try {
        const [row] = background
          ? await background.query({ sql: CLAIM, parameters: [this.#topic, leaseMs, waitMs] })
          : await this.#outsideTransaction(() => query(this.#db, CLAIM, this.#topic, leaseMs, 0));
        if (!row && !background) await sleep(POLL_MS);
        return row && { ...row, json: () => JSON.parse(row.value) };
      } catch (error) {
        if (!TEMPORARY_ERROR.test(String(error))) throw error;
        this.#options.onError(error);
        await sleep(WAIT_MS);
      }
    }
    return undefined;
  }

  /**
   * Runs the handler, then acknowledges the job or gives it back. Returns whether it is done.
   * @param {Job} job
   * @param {number} leaseEnd
   */
  async #process(job, leaseEnd) {
    /** @type {any} The handler, then a promise or a function that it returned. */
    let step = this.#handler;
    let inHandler = false;
    const release = () => {
      try {
        if (inHandler && this.#db.inTransaction) query(this.#db, "ROLLBACK");
        query(this.#db, "SELECT msg_release(?, ?)", job.id, job.token);
      } catch (error) {
        this.#options.onError(error, job); // The job returns when its lease ends.
      }
    };
    const commit = this.#db.transaction(() => {
      inHandler = true;
      while (typeof step === "function" && !isAsyncFunction(step)) step = step(job);
      inHandler = false;
      if (typeof step === "function") return false;
      if (typeof step?.then === "function") {
        // If this commit fails, nobody awaits the promise.
        step = Promise.resolve(step);
        step.catch(() => {});
        return false;
      }
      this.#acknowledge(job, leaseEnd);
      return true;
    });
    exitReleases.add(release);
    try {
      // No transaction stays open across an await, where it would take in the application's writes.
      do {
        step = await (isAsyncFunction(step) ? step(job) : step);
      } while (!(await this.#outsideTransaction(() => commit.immediate())));
      return true;
    } catch (error) {
      inHandler = false;
      const { onError } = this.#options;
      const text = error instanceof Error ? String(error) : format("%s", error);
      const reason = Buffer.from(text.slice(0, REASON_LENGTH)).toString().replaceAll("\0", "?");
      const [name, argument] =
        error instanceof Snooze ? ["msg_snooze", error.delayMs] : ["msg_retry", reason];
      await this.#outsideTransaction(() =>
        query(this.#db, `SELECT ${name}(?, ?, ?)`, job.id, argument, job.token),
      ).catch((failure) => onError(failure, job)); // The job returns when its lease ends.
      if (!(error instanceof Snooze)) onError(error, job);
      return false;
    } finally {
      exitReleases.delete(release);
    }
  }

  /**
   * @param {Job} job
   * @param {number} leaseEnd When the lease ends unless it is renewed.
   */
  #acknowledge(job, leaseEnd) {
    if (!this.#db.inTransaction) throw new Error("The handler ended the worker's transaction.");
    try {
      query(this.#db, ACK, job.id, job.token);
    } catch (error) {
      const { code } = /** @type {NodeJS.ErrnoException} */ (error);
      if (!code?.startsWith("SQLITE_CONSTRAINT")) throw error;
      // A job that was given back on purpose must not count as done.
      if (performance.now() < leaseEnd) throw error;
      // A handler that holds the file's write lock blocks the renewals, but it also blocks every
      // other worker. If the job can be claimed again, nobody else has done it.
      const sql = "SELECT token FROM msg_claim(?) WHERE id = ?";
      const [again] = query(this.#db, sql, this.#topic, job.id);
      if (!again) throw error;
      query(this.#db, ACK, job.id, again.token);
    }
  }

  /**
   * Runs `action` as soon as the application has no transaction open on the connection.
   * @template T
   * @param {() => T} action
   */
  async #outsideTransaction(action) {
    while (this.#db.inTransaction) await sleep(POLL_MS);
    return action();
  }
}

module.exports = { serve, Snooze, work, Worker };
