// The adapter for better-sqlite3.
"use strict";
const { noteIterator, wrap } = require("./iterators.js");

const NAME = "better-sqlite3";
/** @type {WeakSet<object>} The prototypes that are wrapped, and the connections that are known to use them. */
const observed = new WeakSet();

/** @param {unknown} error */
const isRefusal = (error) => String(error).includes("busy executing a query");

/**
 * Statements name their connection, so wrapping their prototype also covers those that exist already.
 * @param {any} db
 */
function observeIterators(db) {
  if (observed.has(db)) return;
  const prototype = Object.getPrototypeOf(db.prepare("SELECT 1"));
  observed.add(db);
  if (observed.has(prototype)) return;
  observed.add(prototype);
  wrap(prototype, ["iterate"], (iterator, statement) => noteIterator(iterator, statement.database));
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
 * The driver refuses to write even for an iterator that has not started, which SQLite does not know of.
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
    observeIterators: () => observeIterators(db),
  }),
};
