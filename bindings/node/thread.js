// The program of a background thread: it runs the statements that background.js sends.
"use strict";
const { workerData } = require("node:worker_threads");
const { acknowledge } = require("./acknowledge.js");
const { BUSY, IDLE, PHASE, SERIAL, TAKEN, UNSENT } = require("./background.js");
const { inTransaction, isTemporary, load, query, stateOf, storeOf } = require("./connection.js");
const { open } = require("./drivers/index.js");
/** @typedef {import("./acknowledge.js").Finished} Finished */

const OVERDUE_MS = 50; // The answer to a call waits this long for those that would share its commit.

/** @type {import("node:worker_threads").MessagePort} */
const port = workerData.port;
/** @type {Int32Array} */
const shared = workerData.shared;
/** @type {(import("./index.js").Connection & {close(): void}) | undefined} */
let connection;
/** @type {Map<string, Finished>} The worker has not yet asked to acknowledge these calls. */
const finishedCalls = new Map();
/** @type {Set<string>} These calls were overdue, so the thread has settled them already. */
const settledCalls = new Set();
/** @type {NodeJS.Timeout | undefined} */
let overdueTimer;

/** @param {Finished} job */
const keyOf = ({ id, token }) => `${id} ${token}`;

function unreachable() {
  const error = new Error(
    "This connection's store was opened in SQL, so a second connection cannot find it. " +
      "Open it with load(db, target) instead of msg_open.",
  );
  return Object.assign(error, { isUnreachable: true });
}

/** @returns {NonNullable<typeof connection>} */
function connect() {
  if (workerData.store.refusal) {
    throw new Error(
      `This call needs a second connection, but ${workerData.store.refusal}. ` +
        "Use a database file with ordinary locking.",
    );
  }
  if (!workerData.target) throw unreachable();
  const { main, ...attached } = workerData.files;
  const db = open(workerData.driver, main ?? ":memory:");
  try {
    for (const [name, file] of Object.entries(attached)) query(db, "ATTACH ? AS ?", file, name);
    for (const pragma of workerData.pragmas) query(db, `PRAGMA ${pragma}`);
    if (workerData.skipsSync && query(db, "PRAGMA journal_mode")[0].journal_mode === "wal") {
      query(db, "PRAGMA synchronous = NORMAL");
    }
    // The setting offline needs the outbox in the main file.
    load(db, workerData.target, main ? workerData.settings : { ...workerData.settings, offline: false });
    if (workerData.store.id !== undefined && storeOf(db).id !== workerData.store.id) throw unreachable();
    Atomics.store(shared, SERIAL, stateOf(db).serial);
  } catch (error) {
    db.close();
    throw error;
  }
  return db;
}

/**
 * Acknowledges jobs, and returns those that replace them.
 * @param {import("./index.js").Connection} db
 * @param {import("./background.js").Acknowledgement} message
 */
function acknowledgeAfterPause(db, { jobs, isLocal, claim, busyMs }) {
  for (const job of jobs) finishedCalls.delete(keyOf(job));
  const pauseMs = busyMs === undefined ? 0 : query(db, "SELECT msg_yield_ms(?) AS ms", busyMs)[0].ms;
  if (pauseMs > 0) Atomics.wait(shared, PHASE, BUSY, pauseMs);
  const rows = acknowledge(db, { jobs: jobs.filter((job) => !settledCalls.has(keyOf(job))), isLocal, claim });
  for (const job of jobs) settledCalls.delete(keyOf(job));
  return rows;
}

/**
 * The extension acknowledges overdue jobs, but sends no answers. This timer runs even if a handler blocks the
 * application's event loop.
 * @param {Finished} job
 */
function noteFinishedCall(job) {
  if (finishedCalls.size === 0) {
    clearTimeout(overdueTimer);
    overdueTimer = setTimeout(unlessExiting, OVERDUE_MS, () => settleOverdue([...finishedCalls.values()])).unref();
  }
  finishedCalls.set(keyOf(job), job);
}

/**
 * A call that cannot be settled here is left to the worker, which reports the error.
 * @param {Finished[]} jobs
 */
function settleOverdue(jobs) {
  finishedCalls.clear();
  if (!connection || jobs.length === 0) return;
  try {
    acknowledge(connection, { jobs, isLocal: workerData.store.isLocal });
    for (const job of jobs) settledCalls.add(keyOf(job));
  } catch (error) {
    if (jobs.length > 1 && !isTemporary(error)) for (const job of jobs) settleOverdue([job]);
  }
}

/**
 * Sends the calls whose callers are still waiting once the write lock is free.
 * @param {import("./index.js").Connection} db
 * @param {import("./background.js").Calls} message
 */
function sendCalls(db, { calls, states, isLocal }) {
  let mayBeStored = false;
  query(db, isLocal ? "BEGIN IMMEDIATE" : "BEGIN");
  try {
    const rows = calls.map(({ topic, payload: [placeholder, value], options, endsAt }, i) => {
      const leftMs = Math.ceil(endsAt - Date.now());
      if (leftMs <= 0 || Atomics.compareExchange(states, i, UNSENT, TAKEN) !== UNSENT) return {};
      try {
        const sql = `SELECT msg_enqueue(?, ${placeholder}, json_set(?, '$.call_timeout_ms', ?)) AS id`;
        return query(db, sql, topic, value, options, leftMs)[0];
      } catch (error) {
        if (isTemporary(error) || !inTransaction(db)) throw error;
        return { error: failureOf(error) };
      }
    });
    mayBeStored = !isLocal;
    query(db, "COMMIT");
    return rows;
  } catch (error) {
    if (inTransaction(db)) query(db, "ROLLBACK");
    if (!mayBeStored) calls.forEach((_, i) => Atomics.compareExchange(states, i, TAKEN, UNSENT));
    throw error;
  }
}

/** @param {any} error Each driver has its own fields for the code. */
function failureOf(error) {
  return { message: error.message, fields: { ...error, name: error.name, code: error.code } };
}

/** @param {import("./background.js").Message} message */
function answer(message) {
  try {
    const db = (connection ??= connect());
    let rows;
    if ("jobs" in message) rows = acknowledgeAfterPause(db, message);
    else if ("calls" in message) rows = sendCalls(db, message);
    else rows = query(db, message.sql, ...message.parameters);
    return { rows, at: Date.now() };
  } catch (error) {
    return { error: failureOf(error) };
  }
}

/** @param {() => void} action The process's exit waits for its end. */
function unlessExiting(action) {
  if (Atomics.compareExchange(shared, PHASE, IDLE, BUSY) !== IDLE) return;
  try {
    action();
  } finally {
    Atomics.store(shared, PHASE, IDLE);
    Atomics.notify(shared, PHASE);
  }
}

function close() {
  connection?.close();
  port.close();
}

port.on("message", (message) => {
  if (message.finishedCall) noteFinishedCall(message.finishedCall);
  else unlessExiting(message === "close" ? close : () => port.postMessage(answer(message)));
});
