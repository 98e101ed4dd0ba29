// The worker loop: claim jobs, run their handlers, and acknowledge in the handlers' transaction.
// docs/guides/workers.md lists the states and endings that all workers share.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { isAsyncFunction, isGeneratorFunction } = require("node:util/types");
const { nowMs } = require("./attempt.js");
const { Background } = require("./background.js");
const { Claimer } = require("./claimer.js");
const { inTransaction, isFree, isOpen, isTemporary, milliseconds, query, storeOf } = require("./connection.js");
const { encodeOptions } = require("./convert.js");
const { adapterOf } = require("./drivers/index.js");
const { isResourceError } = require("./drivers/observe.js");
const { Transaction } = require("./transaction.js");
/** @typedef {import("./attempt.js").Attempt} Attempt */
/** @typedef {import("./index.js").Job} Job */

// A new job ends a wait at once. This limit only decides how soon an idle worker notices stop().
const WAIT_MS = 500;
const POLL_MS = 20;
const CHECK_MS = 200;
const BLOCKED_WARNING_MS = 30_000;
const SLOW_MS = 4; // An async handler that takes this long is as good as a pause.
const MAX_JOBS = 1000;
const MAX_TIMER_MS = 2 ** 31 - 1;
const SIGNALS = ["SIGINT", "SIGTERM", "SIGBREAK"]; // Ctrl-Break is SIGBREAK.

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

/** @type {Set<Worker>} These workers share one listener for each signal. */
const listening = new Set();

/** After the first signal the listeners are gone, so a second one has its usual effect. */
function onSignal() {
  for (const worker of listening) {
    unlisten(worker);
    worker.stop();
  }
}

/** @param {Worker} worker */
function listen(worker) {
  if (listening.size === 0) SIGNALS.forEach((signal) => process.on(signal, onSignal));
  listening.add(worker);
}

/** @param {Worker} worker */
function unlisten(worker) {
  if (listening.delete(worker) && listening.size === 0) SIGNALS.forEach((signal) => process.off(signal, onSignal));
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

/**
 * Checks a worker's options, and fills in the defaults.
 * @param {import("./index.js").Connection} db
 * @param {import("./index.js").WorkerOptions} given
 * @param {import("./index.js").Handler} handler
 */
function readOptions(db, given, handler) {
  /** @param {"leaseMs" | "idleMs" | "timeoutMs"} name */
  const duration = (name) => (given[name] === undefined ? undefined : milliseconds(db, name, given[name]));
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

class Worker {
  #db;
  #topic;
  #handler;
  #options;
  #stopped = false;
  /** @type {unknown[]} An error that ends run() lets the running jobs finish first. */
  #errors = [];

  /**
   * @param {import("./index.js").Connection} db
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
    this.#options = readOptions(db, options, handler);
    this.#db = db;
    this.#topic = topic;
    this.#handler = handler;
  }

  stop() {
    this.#stopped = true;
  }

  get #isStopping() {
    return this.#stopped || this.#errors.length > 0;
  }

  async run() {
    const db = this.#db;
    if (inTransaction(db)) throw new Error("A worker cannot start inside a transaction. Commit first.");
    const [{ warning }] = query(db, "SELECT msg_check_locks() AS warning");
    if (warning) this.#options.onError(new Error(warning));
    adapterOf(db).observe();
    this.#errors = [];
    const { timeoutMs, handleSignals, batch, concurrency } = this.#options;
    const leaseMs = this.#options.leaseMs ?? query(db, "SELECT msg_config('lease_ms') AS ms")[0].ms;
    const { refusal, isLocal } = storeOf(db);
    const background = refusal ? undefined : new Background(db);
    /** @type {import("./attempt.js").Context} */
    const context = {
      db,
      handler: this.#handler,
      leaseMs,
      timeoutMs,
      isStopping: () => this.#isStopping,
      halt: (error) => void this.#errors.push(error),
      beforeStep: (name) => this.#beforeStep(name, claimer),
      withTransaction: (attempt, action) => this.#persist(() => action(new Transaction(db, [attempt]))),
    };
    const claimer = new Claimer(context, background, { topic: this.#topic, batch, concurrency, isLocal });

    // Without a second connection the extension has no thread, so these checks also renew the leases.
    const check = () => {
      if (refusal && (!isOpen(db) || !isFree(db))) return;
      for (const attempt of claimer.attempts) if (refusal || attempt.isWatched) attempt.check();
    };
    const checks = setInterval(check, Math.min(CHECK_MS, leaseMs / 6));
    /** @param {number} code */
    const onExit = (code) => claimer.attempts.forEach((attempt) => this.#giveBackAtExit(attempt, code));
    if (handleSignals) listen(this);
    exitHandlers.add(onExit);
    try {
      return await this.#loop(claimer, Boolean(refusal));
    } finally {
      clearInterval(checks);
      exitHandlers.delete(onExit);
      await background?.close();
      unlisten(this);
    }
  }

  /**
   * Keeps up to `concurrency` jobs, or one batch, in progress. Returns the number of jobs done.
   * @param {Claimer} claimer
   * @param {boolean} polls There is no second connection on which a claim could wait.
   */
  async #loop(claimer, polls) {
    const { idleMs, concurrency, batch } = this.#options;
    /** @type {Set<Promise<void>>} */
    const running = new Set();
    let done = 0;
    let idleAt = performance.now() + idleMs;
    let onFreeSlot = () => {};
    /** @param {Attempt[]} attempts */
    const start = (attempts) => {
      const task = this.#process(attempts, claimer)
        .then((count) => void (done += count))
        .catch((error) => void this.#errors.push(error))
        .finally(() => {
          running.delete(task);
          idleAt = performance.now() + idleMs;
          onFreeSlot();
        });
      running.add(task);
    };
    try {
      while (!this.#isStopping) {
        if (running.size === concurrency) {
          await new Promise((resolve) => (onFreeSlot = () => resolve(undefined)));
          // A signal that came during a synchronous handler is seen in the next poll phase, which
          // lies between two turns of the event loop.
          await nextTurn();
          await nextTurn();
          continue;
        }
        const pauseMs = claimer.pauseMs();
        if (pauseMs > 0) await sleep(pauseMs);
        if (claimer.waiting.length === 0) {
          // The idle time starts when the last running job ends, which may be at any moment.
          const leftMs = running.size > 0 ? Math.max(idleMs, 5 * POLL_MS) : idleAt - performance.now();
          const waitMs = Math.min(WAIT_MS, Math.max(0, Math.ceil(leftMs)));
          await this.#claim(claimer, concurrency - running.size, waitMs, polls);
          if (claimer.waiting.length === 0 && waitMs === 0) break;
        }
        // A handler starts at once, and may put its own batch or the next one into `waiting`.
        const claimed = claimer.waiting.splice(0);
        for (let i = 0; i < claimed.length; i += batch) {
          // If this job kills the process again, no other job loses an attempt.
          const runsAlone = concurrency > 1 && claimed[i].wasLost;
          if (runsAlone) await Promise.all(running);
          start(claimed.slice(i, i + batch));
          if (runsAlone) await Promise.all(running);
        }
      }
    } finally {
      await Promise.all(running);
      await this.#settle(claimer.waiting.splice(0), claimer);
    }
    if (this.#errors.length > 0) throw this.#errors[0];
    return done;
  }

  /**
   * Adds the next jobs to `claimer.waiting`, if there are any.
   * @param {Claimer} claimer
   * @param {number} room
   * @param {number} waitMs
   * @param {boolean} polls
   */
  async #claim(claimer, room, waitMs, polls) {
    // A job that cannot start yet is left to the other workers.
    const needsConnection = polls || !isAsyncFunction(this.#handler);
    await this.#persist(() => claimer.claim(room, polls ? 0 : waitMs), { needsConnection, isOptional: true });
    if (!isOpen(this.#db)) {
      for (const attempt of claimer.waiting.splice(0)) await claimer.background?.query(...attempt.release);
      throw new TypeError("The worker's connection is not open. Stop the worker before you close it.");
    }
    if (polls) await (claimer.waiting.length > 0 ? nextTurn() : sleep(POLL_MS));
  }

  /**
   * Runs the handlers of one job, or of as much of a batch as one transaction takes. Acknowledges
   * each of these jobs or gives it back, and returns how many are done.
   * @param {Attempt[]} attempts
   * @param {Claimer} claimer
   */
  async #process(attempts, claimer) {
    /** @param {Attempt} attempt */
    const isDone = ({ state }) => state === "acknowledged";
    const claimsNext = () => !this.#isStopping && claimer.waiting.length === 0 && attempts.every(isDone);
    const worker = {
      isBatch: this.#options.batch > 1,
      isStopped: () => this.#isStopping,
      claimer,
      commit: () => (claimsNext() ? claimer.commit() : query(this.#db, "COMMIT")),
    };
    /** @param {Attempt[]} part */
    const commit = (part) =>
      this.#persist(() => new Transaction(this.#db, part).run(worker), {
        isOptional: part[0].state === "claimed",
      });
    /** @param {Attempt} attempt */
    const isUnfinished = ({ state }) => state === "running" || (state === "claimed" && !this.#isStopping);
    try {
      if (attempts.length > 1 && (await commit(attempts))) {
        // A job that has called a step stays, and runs again alone.
        const unstarted = attempts.findIndex(({ state, usesSteps }) => state === "claimed" && !usesSteps);
        if (unstarted >= 0) claimer.waiting.push(...attempts.splice(unstarted));
      }
      for (const attempt of attempts) {
        // No transaction stays open across an await, where it would take in the application's writes.
        while (isUnfinished(attempt)) {
          if (attempt.isAsync) {
            const startedAt = nowMs();
            await attempt.runAsync();
            if (nowMs() - startedAt >= SLOW_MS) claimer.noteFreeLock();
          } else if ((await commit([attempt])) === undefined) attempt.reset();
        }
      }
    } finally {
      await this.#settle(attempts, claimer);
    }
    return attempts.filter(isDone).length;
  }

  /**
   * Gives the event loop and other writers their turn before a step. An open transaction or iterator
   * may be the handler's own and never end, so the step waits for it only as long as for a lock.
   * @param {string} name
   * @param {Claimer} claimer
   */
  async #beforeStep(name, claimer) {
    const pauseMs = claimer.pauseMs();
    await (pauseMs > 0 ? sleep(pauseMs) : nextTurn());
    for (const startedAt = nowMs(); !isFree(this.#db); await sleep(POLL_MS)) {
      if (nowMs() - startedAt < query(this.#db, "PRAGMA busy_timeout")[0].timeout) continue;
      throw new Error(`The connection has a transaction or an iterator open. End it before step '${name}'.`);
    }
  }

  /**
   * Gives back the jobs that are not done, and reports their failures.
   * @param {Attempt[]} attempts
   * @param {Claimer} claimer
   */
  async #settle(attempts, claimer) {
    /** @type {Array<[unknown, Job]>} These are reported last, because onError may throw. */
    const failures = [];
    for (const attempt of attempts) {
      if (attempt.state !== "acknowledged") {
        const giveBack = () => this.#giveBack(attempt, claimer).then(() => true);
        const isSettled = await this.#persist(giveBack).catch((e) => void failures.push([e, attempt.job]));
        if (!isSettled) attempt.abandon();
        if (!attempt.isPostponed) failures.push([attempt.error, attempt.job]);
      } else if (attempt.resultError) failures.push([attempt.resultError, attempt.job]);
      claimer.attempts.delete(attempt);
    }
    for (const [error, job] of failures) this.#options.onError(error, job);
  }

  /**
   * @param {Attempt} attempt
   * @param {Claimer} claimer
   */
  async #giveBack(attempt, { background }) {
    try {
      attempt.giveBack();
    } catch (error) {
      if (!isResourceError(this.#db, error)) throw error;
      this.#errors.push(error);
      if (!background) throw error;
      await background.query(...attempt.release); // The second connection may still be able to write.
    }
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
    for (let polls = 1; !(isOptional && this.#isStopping); polls++) {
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
