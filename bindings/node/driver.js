// What better-sqlite3 does not tell: which iterators a handler opens, and which connection an error is from.
"use strict";
/** @typedef {import("./index.js").Database} Database */

// An extended code of SQLITE_CORRUPT, such as that of FTS5, is about one table or index.
const RESOURCE_CODE = /^SQLITE_(FULL|IOERR|READONLY|NOMEM|CORRUPT$)/;
/** @type {WeakSet<object>} The prototypes of statements whose methods are wrapped. */
const observed = new WeakSet();
/** @type {WeakMap<object, Database>} */
const origins = new WeakMap();

/**
 * Wraps methods so that they note the connection of their resource errors.
 * @param {any} prototype
 * @param {string[]} names
 * @param {(self: any) => Database} connectionOf
 */
function noteOrigins(prototype, names, connectionOf) {
  for (const name of names) {
    const method = prototype[name];
    /** @param {unknown[]} parameters */
    prototype[name] = function (...parameters) {
      try {
        return method.apply(this, parameters);
      } catch (/** @type {any} */ error) {
        const isNew = error?.name === "SqliteError" && !origins.has(error);
        if (isNew && RESOURCE_CODE.test(error.code)) origins.set(error, connectionOf(this));
        throw error;
      }
    };
  }
}

/**
 * Starts to observe the driver of `db`, unless that has been done.
 * @param {Database} db
 * @param {(db: Database, iterator: Iterator<unknown>) => void} onIterator
 */
function observe(db, onIterator) {
  const sample = db.prepare("SELECT 1");
  const statement = Object.getPrototypeOf(sample);
  if (observed.has(statement)) return;
  observed.add(statement);
  const rows = sample.iterate();
  rows.return();
  noteOrigins(Object.getPrototypeOf(db), ["exec", "prepare"], (self) => self);
  noteOrigins(statement, ["run", "get", "all"], (self) => self.database);
  noteOrigins(Object.getPrototypeOf(rows), ["next"], (self) => self.statement.database);
  const { iterate } = statement;
  /** @param {unknown[]} parameters */
  statement.iterate = function (...parameters) {
    const iterator = iterate.apply(this, parameters);
    onIterator(this.database, iterator);
    return iterator;
  };
}

/**
 * Tells whether `db` has thrown this error for a lack of memory, or for a full, damaged, read-only or
 * unreadable file. The same error from a database that the handler has opened is only about its job.
 * @param {Database} db
 * @param {any} error
 */
function isResourceError(db, error) {
  return origins.get(error) === db;
}

module.exports = { isResourceError, observe };
