// Choosing the driver of a connection. contract.d.ts describes drivers and their adapters.
"use strict";
/** @typedef {import("../index.js").Connection} Connection */
/** @typedef {{name: string, module: string}} Source Identifies a driver, also to another thread. */

const DRIVERS = [require("./better-sqlite3.js"), require("./node-sqlite.js"), require("./bun-sqlite.js")];
/** @type {Record<string, number>} */
const FILE_CODES = { READONLY: 8, IOERR: 10, CORRUPT: 11, FULL: 13, NOTADB: 26 };
/** @type {WeakMap<Connection, import("./contract.js").Adapter>} */
const adapters = new WeakMap();

/** @param {Connection} db */
function driverOf(db) {
  const driver = db && DRIVERS.find(({ accepts }) => accepts(db));
  if (driver) return driver;
  throw new TypeError(
    "The first argument must be a connection of better-sqlite3, node:sqlite or bun:sqlite. " +
      "Other drivers, such as libsql and sqlite3, are not supported. " +
      "With an ORM such as Drizzle, Kysely or Prisma, run the SQL of enqueueStatement() in the ORM's transaction.",
  );
}

/** @param {Connection} db */
function adapterOf(db) {
  let adapter = adapters.get(db);
  if (!adapter) adapters.set(db, (adapter = driverOf(db).adapt(db)));
  return adapter;
}

/**
 * @param {Connection} db
 * @returns {Source}
 */
function sourceOf(db) {
  return { name: driverOf(db).name, module: adapterOf(db).module() };
}

/**
 * Opens a second connection with the driver of the application's.
 * @param {Source} source
 * @param {string} filename
 */
function open({ name, module }, filename) {
  const [driver] = DRIVERS.filter((known) => known.name === name);
  return driver.open(module, filename);
}

/**
 * Returns SQLite's result code if a driver's error may be about a full, damaged, read-only or unreadable file.
 * An extended code of SQLITE_CORRUPT, such as that of FTS5, is only about one table or index.
 * @param {any} error
 * @returns {number | undefined}
 */
function fileCodeOf(error) {
  const name = /^SQLITE_(READONLY|IOERR|FULL|NOTADB|CORRUPT$)/.exec(error?.code)?.[1];
  if (name) return FILE_CODES[name];
  if (error?.code !== "ERR_SQLITE_ERROR") return undefined;
  // node:sqlite gives the extended code as a number.
  const code = error.errcode & 0xff;
  const isAboutTable = code === FILE_CODES.CORRUPT && error.errcode !== code;
  return Object.values(FILE_CODES).includes(code) && !isAboutTable ? code : undefined;
}

module.exports = { adapterOf, FILE_CODES, fileCodeOf, open, sourceOf };
