// What the adapters for node:sqlite and bun:sqlite share.
"use strict";
const { noteIterator, wrap } = require("./iterators.js");

const BUSY_TIMEOUT_MS = 5000; // This is the default of better-sqlite3.
// Some versions of node:sqlite bind an empty array as NULL unless it has memory behind it.
const EMPTY_BLOB = new Uint8Array(new ArrayBuffer(1), 0, 0);

/**
 * Loads a module of the runtime in a way that bundlers do not try to resolve.
 * @param {string} name
 * @returns {any}
 */
function builtIn(name) {
  return process.getBuiltinModule(name);
}

/**
 * Refuses other types, because these drivers read an object as named parameters and then bind the wrong values.
 * @param {unknown} value
 */
function toParameter(value) {
  if (value === undefined || value === null) return null;
  if (value instanceof Uint8Array) return value.length > 0 ? value : EMPTY_BLOB;
  if (["string", "number", "bigint"].includes(typeof value)) return value;
  throw new TypeError(`An argument is of type ${typeof value}. SQLite takes a string, a number, a Buffer or null.`);
}

/**
 * Runs a statement that returns its integers as bigint.
 * @param {any} statement
 * @param {unknown[]} parameters
 */
function all(statement, parameters) {
  const rows = statement.all(...parameters.map(toParameter));
  for (const row of rows) {
    for (const [name, value] of Object.entries(row)) {
      if (value instanceof Uint8Array) row[name] = Buffer.from(value.buffer, value.byteOffset, value.length);
    }
  }
  return rows;
}

/**
 * Statements do not name their connection, so each one is wrapped when it is prepared.
 * @param {any} db
 */
function observeIterators(db) {
  /** @type {WeakSet<object>} Bun's query() returns the same statement again. */
  const observed = new WeakSet();
  wrap(db, ["prepare", "query", "createTagStore"], (statement) => {
    if (!observed.has(statement)) wrap(statement, ["iterate", Symbol.iterator], (rows) => noteIterator(rows, db));
    observed.add(statement);
  });
}

/**
 * Prepares a connection, and returns the part of its adapter that is the same for both drivers.
 * @param {any} db
 * @param {string} name
 * @returns {Pick<import("./contract.js").Adapter, "module" | "despiteIterators">}
 */
function adaptBuiltIn(db, name) {
  // Without a timeout, any write of the application would fail while a worker's second connection claims.
  const pragma = db.prepare("PRAGMA busy_timeout");
  const [timeoutMs] = Object.values(pragma.get());
  pragma.finalize?.();
  if (Number(timeoutMs) === 0) db.exec(`PRAGMA busy_timeout = ${BUSY_TIMEOUT_MS}`);
  observeIterators(db);
  return { module: () => name, despiteIterators: (action) => action() };
}

module.exports = { adaptBuiltIn, all, builtIn };
