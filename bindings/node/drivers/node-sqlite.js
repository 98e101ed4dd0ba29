// The adapter for node:sqlite.
"use strict";
const { adaptBuiltIn, all, builtIn } = require("./built-in.js");

const NAME = "node:sqlite";

/**
 * @param {any} db
 * @param {string} path
 */
function loadExtension(db, path) {
  try {
    db.loadExtension(path);
  } catch (cause) {
    if (!String(cause).includes("extension loading is not allowed")) throw cause;
    const advice = "Open it with new DatabaseSync(file, { allowExtension: true }).";
    throw new Error(`This node:sqlite connection may not load extensions. ${advice}`, { cause });
  }
}

/** @type {import("./contract.js").Driver} */
module.exports = {
  name: NAME,
  accepts: (db) => typeof db.applyChangeset === "function" && typeof db.enableLoadExtension === "function",
  open: (module, filename) => new (builtIn(module).DatabaseSync)(filename, { allowExtension: true }),
  adapt(db) {
    /** @param {string} sql */
    const prepare = (sql) => {
      const statement = db.prepare(sql);
      statement.setReadBigInts(true);
      statement.setReturnArrays(false);
      return statement;
    };
    return {
      ...adaptBuiltIn(db, NAME),
      loadExtension: (path) => loadExtension(db, path),
      prepare(sql) {
        let statement = prepare(sql);
        return (parameters) => {
          try {
            return all(statement, parameters);
          } catch (error) {
            // close() finalizes all statements, and the application may have called open() since.
            if (!String(error).includes("statement has been finalized")) throw error;
            return all((statement = prepare(sql)), parameters);
          }
        };
      },
      isRefusal: () => false,
      isOpen: () => db.isOpen,
      inTransaction: () => db.isOpen && db.isTransaction,
    };
  },
};
