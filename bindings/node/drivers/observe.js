// What no driver tells: which iterators a handler opens, and which connection an error is from.
// The adapters learn both by wrapping the methods that run statements.
"use strict";
/** @typedef {import("../index.js").Connection} Connection */

/** @type {WeakMap<object, Connection>} */
const origins = new WeakMap();
/** @type {{db: Connection, iterators: Iterator<unknown>[]} | undefined} */
let recording;

/**
 * Wraps those of the named methods that `target` has, so that they note the connection of their resource errors.
 * @param {any} target
 * @param {Array<string | symbol>} names
 * @param {object} how
 * @param {(self: any) => Connection} how.connectionOf
 * @param {(error: any) => boolean} how.isResource Recognizes the errors that isResourceError() describes.
 * @param {(result: any, db: Connection) => void} [how.onResult]
 */
function wrap(target, names, { connectionOf, isResource, onResult }) {
  for (const name of names) {
    const method = target[name];
    if (!method) continue;
    /** @param {unknown[]} parameters */
    target[name] = function (...parameters) {
      try {
        const result = method.apply(this, parameters);
        onResult?.(result, connectionOf(this));
        return result;
      } catch (/** @type {any} */ error) {
        if (isResource(error) && !origins.has(error)) origins.set(error, connectionOf(this));
        throw error;
      }
    };
  }
}

/**
 * Tells whether a code, as SQLite's headers spell it, is that of a resource error.
 * An extended code of SQLITE_CORRUPT, such as that of FTS5, is only about one table or index.
 * @param {string} code
 */
function isResourceCode(code) {
  return /^SQLITE_(FULL|IOERR|READONLY|NOMEM|CORRUPT$)/.test(code);
}

/**
 * Tells whether `db` has thrown this error for a lack of memory, or for a full, damaged, read-only or
 * unreadable file. The same error from a database that the handler has opened is only about its job.
 * @param {Connection} db
 * @param {any} error
 */
function isResourceError(db, error) {
  return origins.get(error) === db;
}

/**
 * @param {Iterator<unknown>} iterator
 * @param {Connection} db
 */
function noteIterator(iterator, db) {
  if (recording?.db === db) recording.iterators.push(iterator);
}

/**
 * Runs `action`, and adds the iterators that it opens on `db` to `iterators`.
 * @param {Connection} db
 * @param {Iterator<unknown>[]} iterators
 * @param {() => void} action
 */
function recordIterators(db, iterators, action) {
  const outer = recording;
  recording = { db, iterators };
  try {
    action();
  } finally {
    recording = outer;
  }
}

module.exports = { isResourceCode, isResourceError, noteIterator, recordIterators, wrap };
