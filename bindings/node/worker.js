// The worker loop: claim jobs, run their handlers, and acknowledge in the handlers' transaction.
// docs/workers.md lists the states and endings that all workers share.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { isAsyncFunction, isGeneratorFunction } = require("node:util/types");
const { Attempt } = require("./attempt.js");
const { BackgroundClaims } = require("./background.js");
const { Claims, keyOf, nowMs } = require("./claims.js");
const { isFree, isTemporary, query, storeOf } = require("./connection.js");
const { encodeOptions, milliseconds } = require("./convert.js");
const { Transaction } = require("./transaction.js");
/** @typedef {import("./index.js").Job} Job */

// A new job ends a wait at once. This limit only decides how soon an idle worker notices stop().
const WAIT_MS = 500;
const POLL_MS = 20;
const BLOCKED_WARNING_MS = 30_000;
const YIELD_PERIOD_MS = 2000;
const YIELD_MS = 110; // SQLite's busy handler sleeps for up to 100 ms between its attempts.
const MAX_JOBS = 1000;
const MAX_TIMER_MS = 2 ** 31 - 1;

/** @type {(error: unknown, job?: Job) => void} */
function printError(error, job) {
  const what = job ? `Job ${job.id} on '${job.topic}' (attempt ${job.attempts})` : "The worker";
  try {
    console.error("sqlite-msg: %s met an error:", what, error);
  } catch {
    console.error("sqlite-msg: %s met an error that cannot be shown.", what);
  }
}

/**
 * A lease outlasts a normal exit, so these functions give back the jobs of the running workers.
 * @type {Set<(code: number) => void>}
 */
const exitHandlers = new Set();
process.prependListener("exit", (code) => {
  Transaction.inHandler?.abandon();
  exitHandlers.forEach((handler) => handler(code));
});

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

/**
 * Checks a worker's options, and fills in the defaults.
 * @param {import("./index.js").WorkerOptions} given
 * @param {import("./index.js").Handler} handler
 */
function readOptions(given, handler) {
  /** @param {"leaseMs" | "idleMs" | "timeoutMs"} name */
  const duration = (name) => (given[name] === undefined ? undefined : milliseconds(name, given[name]));
  const { concurrency = 1, batch = 1, handleSignals = true } = given;
  const options = {
    leaseMs: duration("leaseMs"),
    idleMs: duration("idleMs") ?? Infinity,
    timeoutMs: duration("timeoutMs"),
    concurrency,
    batch,
    handleSignals,
    onError: given.onError ?? printError,
  };
  const known = Object.keys(options);
  const unknown = Object.keys(given).find((name) => !known.includes(name));
  if (unknown) throw new TypeError(`'${unknown}' is not an option. Use ${known.join(", ")}.`);
  /** @type {Array<["leaseMs" | "timeoutMs" | "concurrency" | "batch", number]>} */
  const limits = [
    ["leaseMs", Number.MAX_SAFE_INTEGER],
    ["timeoutMs", MAX_TIMER_MS],
    ["concurrency", MAX_JOBS],
    ["batch", MAX_JOBS],
  ];
  for (const [name, most] of limits) {
    const value = options[name];
    if (value !== undefined && !(Number.isInteger(value) && value >= 1 && value <= most)) {
      throw new RangeError(`${name} must be a whole number from 1 to ${most}, not ${given[name]}.`);
    }
  }
  if (batch > 1 && (options.timeoutMs || concurrency > 1 || isAsyncFunction(handler))) {
    throw new TypeError(
      "batch runs quick handlers in one transaction, so it cannot be combined with timeoutMs, " +
        "concurrency or an async handler.",
    );
  }
  return options;
}

/**
 * Pauses between batches as msg_work does, and returns since when the worker counts as busy.
 * SQLite does not queue the connections that wait for a lock, so a backlog would keep them out
 * until they time out. All workers pause at the same time, because they go by the clock.
 * @param {number} busySince
 */
async function yieldWriteLock(busySince) {
  const now = nowMs();
  const period = Math.floor(now / YIELD_PERIOD_MS);
  if (period <= Math.floor(busySince / YIELD_PERIOD_MS + 0.5)) return busySince;
  await sleep(YIELD_MS);
  return now;
}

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
    if (typeof handler !== "function") {
      throw new TypeError("The handler must be a function that takes a job.");
    }
    if (isGeneratorFunction(handler)) {
      throw new TypeError("The handler is a generator, which would never run. Remove its `*`.");
    }
    this.#options = readOptions(options, handler);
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
    Transaction.observeIterators(db);
    const { timeoutMs, handleSignals } = this.#options;
    const leaseMs = this.#options.leaseMs ?? query(db, "SELECT msg_config('lease_ms') AS ms")[0].ms;
    /** @type {Map<string, Attempt>} */
    const attempts = new Map();
    /** @param {string} key */
    const onLost = (key) => attempts.get(key)?.lose();
    const claims = new (storeOf(db).refusal ? Claims : BackgroundClaims)(db, leaseMs, onLost);
    /** @type {import("./attempt.js").Context} */
    const context = {
      db,
      handler: this.#handler,
      leaseMs,
      timeoutMs,
      report: (job, progress) => claims.report(keyOf(job), progress),
      receiveLosses: () => claims instanceof BackgroundClaims && claims.receivePending(),
    };

    /** @param {any[]} rows */
    const processRows = async (rows) => {
      const batch = rows.map((row) => new Attempt(context, row));
      for (const attempt of batch) attempts.set(keyOf(attempt.job), attempt);
      try {
        return await this.#process(batch, leaseMs);
      } finally {
        for (const { job } of batch) {
          attempts.delete(keyOf(job));
          context.report(job, { settled: true });
        }
      }
    };

    // After the first signal the listeners are gone, so a second one has its usual effect.
    const signals = handleSignals ? ["SIGINT", "SIGTERM"] : [];
    const unlisten = () => signals.forEach((signal) => process.off(signal, onSignal));
    const onSignal = () => {
      unlisten();
      this.stop();
    };
    /** @param {number} code */
    const onExit = (code) => attempts.forEach((attempt) => this.#giveBackAtExit(attempt, code));
    signals.forEach((signal) => process.on(signal, onSignal));
    exitHandlers.add(onExit);
    try {
      return await this.#loop(claims, processRows);
    } finally {
      exitHandlers.delete(onExit);
      await claims.close();
      unlisten();
    }
  }

  /**
   * Keeps up to `concurrency` jobs, or one batch, in progress. Returns the number of jobs done.
   * @param {Claims | BackgroundClaims} claims
   * @param {(rows: any[]) => Promise<number>} processRows
   */
  async #loop(claims, processRows) {
    const { idleMs, concurrency, batch } = this.#options;
    /** @type {Set<Promise<void>>} */
    const running = new Set();
    /** @type {unknown[]} An error that ends the worker lets the other jobs finish first. */
    const errors = [];
    let done = 0;
    let idleAt = performance.now() + idleMs;
    let busySince = nowMs();
    let onFreeSlot = () => {};
    /** @param {any[]} rows */
    const start = (rows) => {
      const task = processRows(rows)
        .then((count) => void (done += count))
        .catch((error) => void errors.push(error))
        .finally(() => {
          running.delete(task);
          idleAt = performance.now() + idleMs;
          onFreeSlot();
        });
      running.add(task);
    };
    try {
      while (!this.#stopped && errors.length === 0) {
        if (running.size === concurrency) {
          await new Promise((resolve) => (onFreeSlot = () => resolve(undefined)));
          // A signal that came during a synchronous handler is seen in the next poll phase, which
          // lies between two turns of the event loop.
          await nextTurn();
          await nextTurn();
          if (batch > 1) busySince = await yieldWriteLock(busySince);
          continue;
        }
        // The idle time starts when the last running job ends, which may be at any moment.
        const leftMs = running.size > 0 ? Math.max(idleMs, 5 * POLL_MS) : idleAt - performance.now();
        const waitMs = Math.min(WAIT_MS, Math.max(0, Math.ceil(leftMs)));
        const rows = await this.#claim(claims, batch * (concurrency - running.size), waitMs);
        if (rows.length < 2) busySince = nowMs();
        for (let i = 0; i < rows.length; i += batch) start(rows.slice(i, i + batch));
        if (rows.length === 0 && waitMs === 0) break;
      }
    } finally {
      await Promise.all(running);
    }
    if (errors.length > 0) throw errors[0];
    return done;
  }

  /**
   * Returns the rows of the next jobs, if there are any.
   * @param {Claims | BackgroundClaims} claims
   * @param {number} count
   * @param {number} waitMs
   * @returns {Promise<any[]>}
   */
  async #claim(claims, count, waitMs) {
    const polls = claims instanceof Claims;
    // A job that cannot start yet is left to the other workers.
    const needsConnection = polls || !isAsyncFunction(this.#handler);
    const claim = () => claims.claim(this.#topic, count, polls ? 0 : waitMs);
    const rows = await this.#persist(claim, { needsConnection, isOptional: true });
    if (polls) await (rows?.length ? nextTurn() : sleep(POLL_MS));
    return rows ?? [];
  }

  /**
   * Runs the handlers of one job or one batch, then acknowledges each job or gives it back.
   * Returns how many are done.
   * @param {Attempt[]} attempts
   * @param {number} leaseMs
   */
  async #process(attempts, leaseMs) {
    const worker = { isBatch: this.#options.batch > 1, isStopped: () => this.#stopped };
    /** @param {Attempt[]} part */
    const commit = (part) =>
      this.#persist(() => new Transaction(this.#db, part, leaseMs).run(worker), {
        isOptional: part[0].state === "claimed",
      });
    /** @param {Attempt} attempt */
    const isOpen = ({ state }) => state === "running" || (state === "claimed" && !this.#stopped);
    try {
      if (attempts.length > 1) await commit(attempts);
      for (const attempt of attempts) {
        // No transaction stays open across an await, where it would take in the application's writes.
        while (isOpen(attempt)) {
          if (attempt.isAsync) await attempt.runAsync();
          else if ((await commit([attempt])) === undefined) attempt.reset();
        }
      }
    } finally {
      const unfinished = attempts.filter(({ state }) => state !== "acknowledged");
      /** @type {Array<[unknown, Job]>} These are reported last, because onError may throw. */
      const failures = [];
      for (const attempt of unfinished) {
        // If this fails, the job returns when its lease ends.
        await this.#persist(() => attempt.giveBack()).catch((e) => failures.push([e, attempt.job]));
        if (!attempt.isPostponed) failures.push([attempt.error, attempt.job]);
      }
      for (const [error, job] of failures) this.#options.onError(error, job);
    }
    return attempts.filter(({ state }) => state === "acknowledged").length;
  }

  /**
   * Runs `action` when the application has no transaction or iterator open on the connection, and
   * repeats it while the file is locked or the server is unreachable. Returns undefined if it gives
   * up because the worker is stopped.
   * @template T
   * @param {() => T} action
   * @param {{needsConnection?: boolean, isOptional?: boolean}} [how] A stop skips an optional action.
   */
  async #persist(action, { needsConnection = true, isOptional = false } = {}) {
    const { onError } = this.#options;
    for (let polls = 1; !(isOptional && this.#stopped); polls++) {
      if (needsConnection && !isFree(this.#db)) {
        if (polls === BLOCKED_WARNING_MS / POLL_MS) {
          onError(new Error("The worker waits for a transaction or an iterator on its connection."));
        }
        await sleep(POLL_MS);
        continue;
      }
      try {
        return await action();
      } catch (error) {
        if (!isTemporary(error)) throw error;
        onError(error);
        if (this.#stopped) break;
        await sleep(WAIT_MS);
      }
    }
    return undefined;
  }

  /**
   * @param {Attempt} attempt
   * @param {number} code
   */
  #giveBackAtExit(attempt, code) {
    if (attempt.state === "acknowledged") return;
    if (attempt.state === "running") {
      attempt.fail(new Error(`The process exited with code ${code} during the job.`));
    }
    try {
      attempt.giveBack();
    } catch (error) {
      this.#options.onError(error, attempt.job); // The job returns when its lease ends.
    }
  }
}

module.exports = { serve, work, Worker };
