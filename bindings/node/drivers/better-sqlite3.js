// The adapter for better-sqlite3.
"use strict";
const { isResourceCode, noteIterator, wrap } = require("./observe.js");

const NAME = "better-sqlite3";
/** @type {WeakSet<object>} The prototypes whose methods are wrapped. */
const observed = new WeakSet();

/** @param {any} error */
const isResource = (error) => error?.name === "SqliteError" && isResourceCode(error.code);
/** @param {unknown} error */
const isRefusal = (error) => String(error).includes("busy executing a query");

/**
 * Statements name their connection, so wrapping the prototypes also covers those that exist already.
 * @param {any} db
 */
function observe(db) {
  const connection = Object.getPrototypeOf(db);
  if (observed.has(connection)) return;
  const sample = db.prepare("SELECT 1");
  observed.add(connection);
  wrap(connection, ["exec", "prepare"], { isResource, connectionOf: (self) => self });
  const statement = Object.getPrototypeOf(sample);
  if (observed.has(statement)) return; // A subclass has the same statements.
  observed.add(statement);
  const rows = sample.iterate();
  rows.return();
  wrap(statement, ["run", "get", "all"], { isResource, connectionOf: (self) => self.database });
  wrap(statement, ["iterate"], { isResource, connectionOf: (self) => self.database, onResult: noteIterator });
  wrap(Object.getPrototypeOf(rows), ["next"], { isResource, connectionOf: (self) => self.statement.database });
}

/**
 * Finds the module that exports the class of `db`, or else the nearest of its base classes.
 * @param {object} db
 */
function moduleOf(db) {
  const entries = Object.values(require.cache);
  for (let type = db.constructor; type; type = Object.getPrototypeOf(type)) {
    const found = entries.find((entry) => entry?.exports === type);
    if (found) return found.filename;
  }
  return NAME;
}

/**
 * The driver shows an open iterator only by refusing to write.
 * @param {any} db
 */
function hasOpenIterator(db) {
  try {
    db.exec("");
    return false;
  } catch (error) {
    if (!isRefusal(error)) throw error;
    return true;
  }
}

/** @type {import("./contract.js").Driver} */
module.exports = {
  name: NAME,
  // The package libsql has the same method names, but does not implement them all. Only it has syncUntil().
  accepts: (db) => typeof db.unsafeMode === "function" && !db.syncUntil,
  open: (module, filename) => new (require(module))(filename),
  adapt: (db) => ({
    module: () => moduleOf(db),
    loadExtension: (path) => db.loadExtension(path),
    prepare(sql) {
      const statement = db.prepare(sql).safeIntegers();
      return (parameters) => {
        if (statement.reader) return statement.all(parameters);
        statement.run(parameters);
        return [];
      };
    },
    isOpen: () => db.open !== false,
    inTransaction: () => db.inTransaction,
    hasOpenIterator: () => hasOpenIterator(db),
    despiteIterators(action) {
      if (!hasOpenIterator(db)) return action();
      db.unsafeMode(true);
      try {
        return action();
      } finally {
        db.unsafeMode(false);
      }
    },
    isRefusal,
    observe: () => observe(db),
  }),
};
