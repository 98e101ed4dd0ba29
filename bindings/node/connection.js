// Loading the extension, and running statements on the application's connection.
"use strict";
const fs = require("node:fs");
const { encodeOptions, whole } = require("./convert.js");
const { adapterOf, open, sourceOf } = require("./drivers/index.js");
const { watchEnding } = require("./ending.js");
const { explainMissingLibrary, LIBRARY } = require("./library.js");
/** @typedef {import("./index.js").Connection} Connection */

/**
 * The targets that load() opened. SQL cannot tell them, because they may hold a password.
 * @type {WeakMap<Connection, string | null>}
 */
const targets = new WeakMap();
/** @type {WeakMap<Connection, Map<string, (parameters: unknown[]) => any[]>>} */
const statements = new WeakMap();
/** @type {Connection | undefined} */
let spare;
let hasLoaded = false;

/** @type {typeof import("./index.js").getLoadablePath} */
function getLoadablePath() {
  if (!fs.existsSync(LIBRARY)) throw new Error(explainMissingLibrary());
  return LIBRARY;
}

/** @type {typeof import("./index.js").load} */
function load(db, target, settings) {
  adapterOf(db).loadExtension(getLoadablePath());
  if (!hasLoaded) {
    hasLoaded = true;
    if (!watchEnding(() => deferCommits.bind(null, spareFor(db)))) deferCommits(db, false);
  }
  if (target || settings) {
    query(db, "SELECT msg_open(?, ?)", target ?? null, encodeOptions(settings));
    targets.set(db, target ?? null);
  }
}

/**
 * @param {Connection} db
 * @param {boolean} on
 * @returns {string | null} The warning about the outbox entries that remain, if `on` is false.
 */
function deferCommits(db, on) {
  return query(db, "SELECT msg_defer_commits(?) AS warning", Number(on))[0].warning;
}

/**
 * Runs a statement to its end. Integers keep their type and all their digits in both directions.
 * @param {Connection} db
 * @param {string} sql
 * @param {unknown[]} parameters
 * @returns {any[]}
 */
function query(db, sql, ...parameters) {
  const adapter = adapterOf(db);
  const run = statements.getOrInsertComputed(db, () => new Map()).getOrInsertComputed(sql, adapter.prepare);
  const rows = run(parameters.map((p) => (Number.isSafeInteger(p) ? BigInt(Number(p)) : p)));
  for (const row of rows) {
    for (const name in row) {
      const value = row[name];
      if (typeof value === "bigint" && Number.isSafeInteger(Number(value))) row[name] = Number(value);
    }
  }
  return rows;
}

/**
 * @param {Connection} db
 * @returns {boolean}
 */
function inTransaction(db) {
  return adapterOf(db).inTransaction() ?? stateOf(db).in_transaction;
}

/**
 * @param {Connection} db
 * @returns {{in_transaction: boolean, open_statements: number, serial: number, data_version: number, library: number}}
 */
function stateOf(db) {
  return JSON.parse(query(db, "SELECT msg_connection_state() AS json")[0].json);
}

/**
 * Runs `action` so that a locked file makes it fail at once.
 * @template T
 * @param {Connection} db
 * @param {() => T} action
 */
function withoutWaiting(db, action) {
  const [{ timeout }] = query(db, "PRAGMA busy_timeout");
  db.exec("PRAGMA busy_timeout = 0");
  try {
    return action();
  } finally {
    db.exec(`PRAGMA busy_timeout = ${timeout}`);
  }
}

/** @param {Connection} db */
function isOpen(db) {
  return adapterOf(db).isOpen();
}

/**
 * Keeps all of the writes of `action` or none, inside or outside of the application's transaction.
 * @param {Connection} db
 * @param {() => void} action
 */
function atomically(db, action) {
  const isNested = inTransaction(db);
  query(db, isNested ? "SAVEPOINT msg_atomic" : "BEGIN");
  try {
    action();
    query(db, isNested ? "RELEASE msg_atomic" : "COMMIT");
  } catch (error) {
    const undo = isNested ? ["ROLLBACK TO msg_atomic", "RELEASE msg_atomic"] : ["ROLLBACK"];
    if (inTransaction(db)) for (const sql of undo) query(db, sql);
    throw error;
  }
}

/**
 * Evaluates an expression that needs no store. A spare connection stands in if `db` cannot do it,
 * as inside a user-defined function or before load().
 * @param {Connection} db
 * @param {string} expression
 * @param {unknown[]} parameters
 */
function evaluate(db, expression, ...parameters) {
  const sql = `SELECT ${expression} AS value`;
  try {
    return query(db, sql, ...parameters)[0].value;
  } catch (error) {
    if (isOpen(db) && !adapterOf(db).isRefusal(error) && !String(error).includes("no such function")) throw error;
    return query(spareFor(db), sql, ...parameters)[0].value;
  }
}

/** @param {Connection} db */
function spareFor(db) {
  if (!spare) {
    const opened = open(sourceOf(db), ":memory:");
    load(opened);
    spare = opened;
  }
  return spare;
}

/**
 * Throws if the connection has another copy of the extension than the package's own connections.
 * @param {Connection} db
 */
function checkLibrary(db) {
  if (stateOf(db).library === stateOf(spareFor(db)).library) return;
  throw new Error(
    "The worker's connection has loaded another copy of the extension than the package's, which cannot see its " +
      "claims. Load the extension with load(db), or from getLoadablePath().",
  );
}

/**
 * Converts a duration that the package itself has to measure, such as 1500, "1.5s" or "1h30m".
 * @param {Connection} db
 * @param {string} name
 * @param {unknown} given
 * @returns {number} Whole milliseconds, or Infinity.
 */
function milliseconds(db, name, given) {
  if (typeof given === "number" && given >= 0) return whole(given);
  try {
    if (typeof given === "string") return evaluate(db, "msg_duration_ms(?)", given);
  } catch (error) {
    if (!String(error).includes("msg: INVALID")) throw error;
  }
  throw new RangeError(`${name} must be a duration such as 500 or "30s", not ${String(given)}.`);
}

/**
 * Tells whether an error comes from a locked file or an unreachable server, and so may pass.
 * @param {unknown} error
 */
function isTemporary(error) {
  return /msg: (BUSY|UNAVAILABLE)|database is locked/.test(String(error));
}

/**
 * Tells whether an error has the code UNAVAILABLE.
 * @param {unknown} error
 */
function isOutage(error) {
  return String(error).includes("msg: UNAVAILABLE");
}

/**
 * Tells whether the application has neither a transaction nor an iterator open.
 * @param {Connection} db
 */
function isFree(db) {
  return !inTransaction(db) && !(adapterOf(db).hasOpenIterator?.() ?? stateOf(db).open_statements > 0);
}

/**
 * Lists the connection's databases. Each has the filename by which a second connection may open it,
 * or else the extension's reason for a refusal.
 * @param {Connection} db
 * @returns {Array<{name: string, file: string, filename?: string, refusal?: string}>}
 */
function filesOf(db) {
  return query(db, "PRAGMA database_list").map(({ name, file }) => {
    const [{ json }] = query(db, "SELECT msg_file(?) AS json", name);
    return { name, file, ...JSON.parse(json) };
  });
}

/**
 * Identifies the connection's store, and says why no second connection can reach it, if none can.
 * @param {Connection} db
 * @returns {{id: number, isLocal: boolean, schema?: string, filename?: string, refusal?: string}}
 */
function storeOf(db, files = filesOf(db)) {
  const [row] = query(db, "SELECT store_id, store FROM msg_cursors WHERE is_current");
  if (row.store === ":memory:") return { id: row.store_id, isLocal: true, refusal: "the database is in memory" };
  const local = files.find(({ file }) => file === row.store);
  if (!local) return { id: row.store_id, isLocal: false };
  return { id: row.store_id, isLocal: true, schema: local.name, filename: local.filename, refusal: local.refusal };
}

module.exports = {
  atomically,
  checkLibrary,
  evaluate,
  filesOf,
  getLoadablePath,
  inTransaction,
  isFree,
  isOpen,
  isOutage,
  isTemporary,
  load,
  milliseconds,
  query,
  stateOf,
  storeOf,
  targets,
  withoutWaiting,
};
