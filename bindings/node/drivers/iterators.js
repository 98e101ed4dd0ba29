// Which iterators a synchronous handler opens, so that the worker can close those that it forgets.
// Only an iterator's own return() makes its driver release it, so the adapters wrap the methods that create one.
"use strict";
/** @typedef {import("../index.js").Connection} Connection */

/** @type {{db: Connection, iterators: Iterator<unknown>[]} | undefined} */
let recording;

/**
 * Wraps those of the named methods that `target` has, so that `onResult` sees what they return.
 * @param {any} target
 * @param {Array<string | symbol>} names
 * @param {(result: any, self: any) => void} onResult
 */
function wrap(target, names, onResult) {
  for (const name of names) {
    const method = target[name];
    if (!method) continue;
    /** @param {unknown[]} parameters */
    target[name] = function (...parameters) {
      const result = method.apply(this, parameters);
      onResult(result, this);
      return result;
    };
  }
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

module.exports = { noteIterator, recordIterators, wrap };
