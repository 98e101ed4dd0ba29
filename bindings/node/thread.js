// The program of a background thread: it runs the statements that background.js sends.
"use strict";
const { workerData } = require("node:worker_threads");
const { BUSY, IDLE, PHASE, SERIAL, TAKEN, UNSENT } = require("./background.js");
const { inTransaction, isTemporary, load, query, stateOf, storeOf } = require("./connection.js");
const { open } = require("./drivers/index.js");

/** @type {import("node:worker_threads").MessagePort} */
const port = workerData.port;
/** @type {Int32Array} */
const shared = workerData.shared;
/** @type {(import("./index.js").Connection & {close(): void}) | undefined} */
let connection;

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
function acknowledge(db, { acks, isLocal, claim, busyMs }) {
  const pauseMs = busyMs === undefined ? 0 : query(db, "SELECT msg_yield_ms(?) AS ms", busyMs)[0].ms;
  if (pauseMs > 0) Atomics.wait(shared, PHASE, BUSY, pauseMs);
  // Without the write lock, a commit goes straight to MongoDB.
  query(db, isLocal ? "BEGIN IMMEDIATE" : "BEGIN");
  try {
    for (const { sql, parameters } of acks) query(db, sql, ...parameters);
    const rows = claim ? query(db, claim.sql, ...claim.parameters) : [];
    query(db, "COMMIT");
    return rows;
  } finally {
    if (inTransaction(db)) query(db, "ROLLBACK");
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
    if ("acks" in message) rows = acknowledge(db, message);
    else if ("calls" in message) rows = sendCalls(db, message);
    else rows = query(db, message.sql, ...message.parameters);
    return { rows, at: Date.now() };
  } catch (error) {
    return { error: failureOf(error) };
  }
}

port.on("message", (message) => {
  if (Atomics.compareExchange(shared, PHASE, IDLE, BUSY) !== IDLE) return;
  try {
    if (message === "close") {
      connection?.close();
      port.close();
    } else {
      port.postMessage(answer(message));
    }
  } finally {
    Atomics.store(shared, PHASE, IDLE);
    Atomics.notify(shared, PHASE);
  }
});
