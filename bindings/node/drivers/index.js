// Choosing the driver of a connection. contract.d.ts describes drivers and their adapters.
"use strict";
/** @typedef {import("../index.js").Connection} Connection */
/** @typedef {{name: string, module: string}} Source Identifies a driver, also to another thread. */

const DRIVERS = [require("./better-sqlite3.js"), require("./node-sqlite.js"), require("./bun-sqlite.js")];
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

module.exports = { adapterOf, open, sourceOf };
