// What became of a job: its status, its result, and signalling or cancelling it.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { poolOf } = require("./background.js");
const { evaluate, inTransaction, isTemporary, milliseconds, query, storeOf } = require("./connection.js");
const { lossIn, refuseTimestamp } = require("./convert.js");
const { parseJson, revive } = require("./json.js");
const { ID, signalStatement } = require("./statement.js");

const MAX_POLL_MS = 100;
const ANSWER_GRACE_MS = 3000; // A look that began before the timeout may take this much longer.
const STATUS = "SELECT msg_status(?) AS json";
// A job that the server still has is done if its acknowledgement is in the outbox.
const UNFINISHED = `SELECT id, state FROM msg_jobs
  WHERE id IN (SELECT value FROM json_each(?) EXCEPT SELECT id FROM msg_pending) AND state <> 'dead'`;
const BATCH_PAUSE_MS = 20;
/** @type {WeakMap<object, {ids: Set<string>, rows: Promise<Map<string, any>>, next: Promise<unknown>}>} */
const lastBatches = new WeakMap();
/** @type {Map<string, string>} The tokens of the running jobs that have called job.completeStatement(). */
const completing = new Map();

class JobFailed extends Error {
  name = "JobFailed";

  /**
   * @param {string} id
   * @param {import("./index.js").Status} status
   */
  constructor(id, status) {
    super(`Job ${id} is ${status.state}${status.error ? `: ${status.error}` : "."}`);
    this.id = id;
    this.status = status;
  }
}

class JobCancelled extends JobFailed {
  name = "JobCancelled";
}

class ResultTruncated extends Error {
  name = "ResultTruncated";

  /**
   * @param {string} id
   * @param {import("./index.js").Status} status
   */
  constructor(id, status) {
    super(`Job ${id} is done, but its result was too large and has been cut. Store it elsewhere, and return its key.`);
    this.id = id;
    this.status = status;
  }
}

class ResultLost extends Error {
  name = "ResultLost";
  code = /** @type {const} */ ("MSG_RESULT_LOST");

  /**
   * @param {string} id
   * @param {string} reason
   * @param {ErrorOptions} [options]
   */
  constructor(id, reason, options) {
    super(`Job ${id} is done, but its result cannot be stored. ${reason}`, options);
    this.id = id;
    this.reason = reason;
  }
}

/** @param {any[]} rows The rows of STATUS. */
function parseStatus([{ json }]) {
  const found = json === null ? null : parseJson(json);
  if (found?.result_type === "blob") found.result = Buffer.from(found.result.$binary, "base64");
  if (found?.result_type === "json") found.result = revive(found.result, json);
  return found;
}

/** @type {typeof import("./index.js").status} */
function status(db, id) {
  return parseStatus(query(db, STATUS, ID.test(id) ? id : null));
}

/**
 * Returns the job's id and state if the queue still has it and it is not dead. All waits of a connection
 * share one query at a time, so that their number delays no result.
 * @param {import("./index.js").Connection} db
 * @param {ReturnType<typeof poolOf>} queryInPool
 * @param {string} id
 */
async function findUnfinished(db, queryInPool, id) {
  let batch = lastBatches.get(db);
  if (!batch?.ids.size) {
    const ids = new Set();
    const send = async () => {
      const sent = queryInPool(UNFINISHED, JSON.stringify([...ids]));
      ids.clear(); // The next call begins another batch.
      return new Map((await sent).map((row) => [row.id, row]));
    };
    const rows = Promise.resolve(batch?.next).then(send);
    const pause = () => sleep(BATCH_PAUSE_MS);
    lastBatches.set(db, (batch = { ids, rows, next: rows.then(pause, pause) }));
  }
  batch.ids.add(id);
  return (await batch.rows).get(id);
}

/**
 * Returns a function that reads a job's status, in a thread if that could wait for the server or a lock.
 * @param {import("./index.js").Connection} db
 * @param {string} id
 */
function statusReader(db, id) {
  const { isLocal, refusal } = storeOf(db);
  const neverWaits = isLocal && query(db, "PRAGMA journal_mode")[0].journal_mode === "wal";
  let queryInPool = refusal || neverWaits || !ID.test(id) ? undefined : poolOf(db);
  return async () => {
    try {
      const unfinished = queryInPool && (await findUnfinished(db, queryInPool, id));
      if (unfinished) return unfinished;
      // The application's open transaction may have added the job.
      const mayBeHidden = inTransaction(db);
      const found = queryInPool && parseStatus(await queryInPool(STATUS, id));
      if (queryInPool) return found ?? (mayBeHidden ? undefined : null);
    } catch (/** @type {any} */ error) {
      if (!error.isUnreachable) throw error;
      queryInPool = undefined;
    }
    // An ORM shares the connection, which shows a completion that may still be rolled back.
    const token = completing.get(id);
    const isUndecided = token && evaluate(db, "msg_completion_state(?, ?)", id, token) === "pending";
    return isUndecided ? { state: "claimed" } : status(db, id);
  };
}

/**
 * Returns what `promise` gives, or undefined if that takes longer than `ms`.
 * @template T
 * @param {Promise<T>} promise
 * @param {number} ms
 * @returns {Promise<T | undefined>}
 */
function within(promise, ms) {
  return new Promise((resolve, reject) => {
    const timer = ms < 2 ** 31 ? setTimeout(resolve, ms, undefined) : undefined;
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/**
 * @param {string} id
 * @param {import("./index.js").Status} done
 */
function resultIn(id, done) {
  if (done.truncated) throw new ResultTruncated(id, done);
  const reason = lossIn(done.result);
  if (reason !== undefined) throw new ResultLost(id, reason);
  return done.result;
}

/**
 * This polls, so that a server can wait for many results without a thread for each.
 * @type {typeof import("./index.js").result}
 */
async function result(db, id, timeoutMs) {
  refuseTimestamp("timeoutMs", timeoutMs);
  const limitMs = timeoutMs === undefined ? Infinity : milliseconds(db, "timeoutMs", timeoutMs);
  const deadline = performance.now() + limitMs;
  const read = statusReader(db, id);
  for (let pauseMs = 1; ; pauseMs = Math.min(2 * pauseMs, MAX_POLL_MS)) {
    const leftMs = deadline - performance.now();
    let found;
    try {
      found = await within(read(), Math.max(0, deadline + ANSWER_GRACE_MS - performance.now()));
    } catch (error) {
      if (!isTemporary(error) || leftMs <= 0) throw error;
    }
    if (found?.state === "done") return resultIn(id, found);
    if (found?.state === "dead") throw new JobFailed(id, found);
    if (found?.state === "cancelled") throw new JobCancelled(id, found);
    if (leftMs <= 0 || performance.now() >= deadline + ANSWER_GRACE_MS || (found === null && timeoutMs === undefined)) {
      let message = `The store has not told the state of job ${id} within ${limitMs} ms.`;
      if (found) message = `Job ${id} is still ${found.state} after ${limitMs} ms.`;
      if (found === null) message = `Job ${id} is unknown. A finished job is known only for a policy's keep_ms.`;
      throw Object.assign(new Error(message), { code: "MSG_TIMEOUT" });
    }
    await sleep(Math.min(pauseMs, leftMs));
  }
}

/** @type {typeof import("./index.js").cancel} */
function cancel(db, id) {
  return ID.test(id) && Boolean(query(db, "SELECT msg_cancel(?) AS cancelled", id)[0].cancelled);
}

/** @type {typeof import("./index.js").signal} */
function signal(db, id, name, ...value) {
  const { sql, parameters } = signalStatement(id, name, ...value);
  return Boolean(query(db, sql, ...parameters)[0].accepted);
}

module.exports = { cancel, completing, JobCancelled, JobFailed, result, ResultLost, ResultTruncated, signal, status };
