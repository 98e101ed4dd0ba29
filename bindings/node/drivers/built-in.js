// What the adapters for node:sqlite and bun:sqlite share.
"use strict";
const { noteIterator, wrap } = require("./observe.js");

const BUSY_TIMEOUT_MS = 5000; // This is the default of better-sqlite3.
// Some versions of node:sqlite bind an empty array as NULL unless it has memory behind it.
const EMPTY_BLOB = new Uint8Array(new ArrayBuffer(1), 0, 0);

/**
 * Loads a module of the runtime in a way that bundlers do not try to resolve.
 * @param {string} name
 */
function builtIn(name) {
  return /** @type {any} */ (process).getBuiltinModule(name);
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
 * Asks SQLite for what these drivers do not tell. The statement has no effect, because it always fails: for an
 * open transaction, or else for another running statement, or else because NULL is no filename.
 * @param {any} db
 * @returns {"transaction" | "iterator" | undefined}
 */
function activityOf(db) {
  try {
    db.exec("VACUUM INTO NULL");
  } catch (error) {
    if (String(error).includes("within a transaction")) return "transaction";
    if (String(error).includes("statements in progress")) return "iterator";
    if (!String(error).includes("non-text filename")) throw error;
  }
  return undefined;
}

/**
 * Statements do not name their connection, so each one is wrapped when it is prepared.
 * @param {any} db
 * @param {(error: any) => boolean} isResource
 */
function observe(db, isResource) {
  const how = { isResource, connectionOf: () => db };
  /** @type {WeakSet<object>} Bun's query() returns the same statement again. */
  const observed = new WeakSet();
  /** @param {Iterator<unknown>} iterator */
  const onIterator = (iterator) => {
    wrap(iterator, ["next"], how);
    noteIterator(iterator, db);
  };
  /** @param {object} statement */
  const onStatement = (statement) => {
    if (observed.has(statement)) return;
    observed.add(statement);
    wrap(statement, ["run", "get", "all", "values", "raw"], how);
    wrap(statement, ["iterate", Symbol.iterator], { ...how, onResult: onIterator });
  };
  wrap(db, ["exec", "run"], how);
  wrap(db, ["prepare", "query", "createTagStore"], { ...how, onResult: onStatement });
}

/**
 * Prepares a connection, and returns the part of its adapter that is the same for both drivers.
 * @param {any} db
 * @param {string} name
 * @param {(error: any) => boolean} isResource
 * @returns {Pick<import("./contract.js").Adapter, "module" | "hasOpenIterator" | "despiteIterators" | "observe">}
 */
function adaptBuiltIn(db, name, isResource) {
  // Without a timeout, any write of the application would fail while a worker's second connection claims.
  const pragma = db.prepare("PRAGMA busy_timeout");
  const [timeoutMs] = Object.values(pragma.get());
  pragma.finalize?.();
  if (Number(timeoutMs) === 0) db.exec(`PRAGMA busy_timeout = ${BUSY_TIMEOUT_MS}`);
  observe(db, isResource);
  return {
    module: () => name,
    hasOpenIterator: () => activityOf(db) === "iterator",
    despiteIterators: (action) => action(),
    observe() {}, // It has begun above, so that it covers the statements that are prepared before a worker starts.
  };
}

module.exports = { activityOf, adaptBuiltIn, all, builtIn };
