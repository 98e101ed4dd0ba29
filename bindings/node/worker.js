// The class Worker with its options, and the handlers in SQL. run.js has the pipeline.
"use strict";
const { isAsyncFunction } = require("node:util/types");
const { MAX_JOBS } = require("./claimer.js");
const { checkLibrary, inTransaction, milliseconds, query } = require("./connection.js");
const { encodeOptions } = require("./convert.js");
const { detailOf } = require("./errors.js");
const { checkHandler } = require("./handler.js");
const { retryColumnsOf } = require("./policies.js");
const { Run } = require("./run.js");
const { withSignals } = require("./signals.js");
const { definitionsOf, patternOf, skippingFormerEvents } = require("./task.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {import("./index.js").Job} Job */

const DEFAULT_BATCH = 100;
const MAX_TIMER_MS = 2 ** 31 - 1;

/** @type {(error: unknown, job?: Job) => void} */
function printError(error, job) {
  const what = job ? `Job ${job.id} on '${job.topic}' (attempt ${job.attempts})` : "The worker";
  console.error("sqlite-msg: %s met an error: %s", what, detailOf(error));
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
 * @param {string} name
 * @param {number | undefined} value
 * @param {number} most
 */
function checkRange(name, value, most) {
  if (value === undefined || (Number.isInteger(value) && value >= 1 && value <= most)) return value;
  throw new RangeError(`${name} must be a whole number from 1 to ${most}, not ${value}.`);
}

/**
 * @param {Connection} db
 * @param {string} name
 * @param {unknown} given
 * @param {number} most
 */
function readDuration(db, name, given, most) {
  return given === undefined ? undefined : checkRange(name, milliseconds(db, name, given), most);
}

/**
 * Checks a worker's options, and fills in the defaults.
 * @param {Connection} db
 * @param {import("./index.js").WorkerOptions} given
 */
function readOptions(db, given) {
  const { idleMs = Infinity, concurrency, batch, handleSignals = true } = given;
  const options = {
    leaseMs: readDuration(db, "leaseMs", given.leaseMs, Number.MAX_SAFE_INTEGER),
    idleMs: milliseconds(db, "idleMs", idleMs),
    timeoutMs: readDuration(db, "timeoutMs", given.timeoutMs, MAX_TIMER_MS),
    concurrency: checkRange("concurrency", concurrency, MAX_JOBS) ?? 1,
    batch: checkRange("batch", batch, MAX_JOBS) ?? DEFAULT_BATCH,
    handleSignals,
    onError: given.onError ?? printError,
  };
  const known = Object.keys(options);
  const unknown = Object.keys(given).find((name) => !known.includes(name));
  if (unknown) throw new TypeError(`'${unknown}' is not an option. Use ${known.join(", ")}.`);
  return options;
}

/**
 * @param {Connection} db
 * @param {string} pattern
 * @param {import("./index.js").Handler} handler
 */
function planForHandler(db, pattern, handler, given = {}) {
  checkHandler(handler);
  const { timeoutMs, ...options } = readOptions(db, given);
  const [isAsync, hasTimeouts] = [isAsyncFunction(handler), timeoutMs !== undefined];
  return { ...options, pattern, handlerOf: () => ({ handler, timeoutMs }), isAsync, hasTimeouts };
}

/**
 * @param {Connection} db
 * @param {readonly unknown[]} tasks
 */
function planForTasks(db, tasks, given = {}) {
  if (typeof given !== "object") throw new TypeError("Tasks have their own handlers. Put the options after them.");
  const { timeoutMs, ...options } = readOptions(db, given);
  const entries = Array.from(definitionsOf(tasks), ([name, task]) => {
    const ownMs = readDuration(db, `timeoutMs of task '${name}'`, task.timeoutMs, MAX_TIMER_MS);
    return { ...task, name, handler: skippingFormerEvents(db, name, task), timeoutMs: ownMs ?? timeoutMs };
  });
  const hasTimeouts = entries.some((entry) => entry.timeoutMs !== undefined);
  const byName = new Map(entries.map((entry) => [entry.name, entry]));
  const retried = entries.filter(({ answers }) => !answers);
  const taskPolicies = new Map(retried.map((task) => [task.name, retryColumnsOf(db, task.name, task.options)]));
  /** @param {"patterns" | "formerPatterns"} list */
  const rowsOf = (list) => entries.flatMap(({ name, [list]: some = [] }) => some.map((topic) => ({ name, topic })));
  const rows = { subscriptions: rowsOf("patterns"), formerSubscriptions: rowsOf("formerPatterns") };
  /** @param {string} topic */
  const handlerOf = (topic) => /** @type {import("./attempt.js").Work} */ (byName.get(topic));
  const isAsync = entries.every(({ handler }) => isAsyncFunction(handler));
  return { ...options, ...patternOf([...byName.keys()]), taskPolicies, ...rows, handlerOf, isAsync, hasTimeouts };
}

class Worker {
  #db;
  #plan;
  #isStopped = false;
  /** The last run has ended for a stop, so that stop does not hold for the next one. */
  #hasObeyed = false;

  /**
   * @param {Connection} db
   * @param {string | readonly unknown[]} topicOrTasks
   * @param {any[]} rest
   */
  constructor(db, topicOrTasks, ...rest) {
    this.#db = db;
    this.#plan = Array.isArray(topicOrTasks)
      ? planForTasks(db, topicOrTasks, rest[0])
      : planForHandler(db, /** @type {string} */ (topicOrTasks), rest[0], rest[1]);
  }

  stop() {
    this.#isStopped = true;
  }

  async run() {
    const [db, plan] = [this.#db, this.#plan];
    if (inTransaction(db)) throw new Error("A worker cannot start inside a transaction. Commit first.");
    query(db, "SELECT msg_check_locks()");
    checkLibrary(db);
    if (this.#hasObeyed) this.#isStopped = this.#hasObeyed = false;
    const run = new Run(db, plan, () => this.#isStopped);
    const done = await (plan.handleSignals ? withSignals(() => this.stop(), () => run.work()) : run.work());
    this.#hasObeyed = this.#isStopped;
    return done;
  }
}

module.exports = { serve, work, Worker };
