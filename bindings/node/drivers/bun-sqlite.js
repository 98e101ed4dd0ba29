// The adapter for bun:sqlite.
"use strict";
const { adaptBuiltIn, all, builtIn } = require("./built-in.js");

const NAME = "bun:sqlite";

/** @param {unknown} error The driver refuses any use of a connection inside one of its user-defined functions. */
const isRefusal = (error) => String(error).includes("busy executing a query");

/**
 * Only an error shows that a connection is closed.
 * @param {any} db
 */
function isOpen(db) {
  try {
    return typeof db.inTransaction === "boolean";
  } catch (error) {
    return isRefusal(error);
  }
}

/**
 * @param {any} db
 * @param {string} path
 */
function loadExtension(db, path) {
  try {
    db.loadExtension(path);
  } catch (cause) {
    if (!String(cause).includes("does not support dynamic extension loading")) throw cause;
    throw new Error(
      "The SQLite that Bun uses on macOS cannot load extensions. Run `brew install sqlite`, and pass the path " +
        "of its libsqlite3.dylib to Database.setCustomSQLite() before you open a database.",
      { cause },
    );
  }
}

/** @type {import("./contract.js").Driver} */
module.exports = {
  name: NAME,
  accepts: (db) => typeof db.fileControl === "function" && typeof db.query === "function",
  open(module, filename) {
    const { Database, constants } = builtIn(module);
    return new Database(filename, constants.SQLITE_OPEN_READWRITE | constants.SQLITE_OPEN_URI);
  },
  adapt(db) {
    const shared = adaptBuiltIn(db, NAME);
    /** @type {any[]} */
    const statements = [];
    // A statement that is not finalized would keep the connection open, with its transaction and its locks.
    const { close } = db;
    /** @param {unknown[]} parameters */
    db.close = (...parameters) => {
      for (const statement of statements.splice(0)) statement.finalize();
      return close.apply(db, parameters);
    };
    return {
      ...shared,
      loadExtension: (path) => loadExtension(db, path),
      prepare(sql) {
        /** @type {any} */
        let statement;
        return (parameters) => {
          if (!statement || statement.isFinalized) statements.push((statement = db.prepare(sql).safeIntegers(true)));
          return all(statement, parameters);
        };
      },
      isRefusal,
      isOpen: () => isOpen(db),
      inTransaction: () => isOpen(db) && db.inTransaction,
    };
  },
};
