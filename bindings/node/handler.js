// What a handler or a step's function may throw or return to the worker.
"use strict";
const { isAsyncFunction, isGeneratorFunction, isPromise: isNativePromise } = require("node:util/types");

const CALLBACK_ADVICE =
  "A commit callback must be synchronous, because its transaction cannot stay open across an await. " +
  "Await in the handler, and return a function that only writes.";

class Reject extends Error {
  name = "Reject";
}

class Snooze extends Error {
  /** @param {number | string | Date} delayMs */
  constructor(delayMs) {
    super(`The job is postponed ${delayMs instanceof Date ? "until" : "by"} ${delayMs}.`);
    this.delayMs = delayMs;
  }
}

/** The job waits for a signal or for the end of a sleep, which its status names. */
class NamedSnooze extends Snooze {
  /**
   * @param {number} deadline
   * @param {{signal?: string, sleep?: string}} names
   */
  constructor(deadline, { signal, sleep }) {
    super(new Date(deadline));
    this.names = [signal ?? null, sleep ?? null];
  }
}

/** @param {unknown} handler */
function checkHandler(handler) {
  if (typeof handler !== "function") {
    throw new TypeError("The handler must be a function. A worker takes a topic and a handler, or an array of tasks.");
  }
  if (isGeneratorFunction(handler)) {
    throw new TypeError("The handler is a generator, which would never run. Remove its `*`.");
  }
}

/**
 * @param {any} value
 * @returns {value is PromiseLike<any>}
 */
function isPromise(value) {
  return typeof value?.then === "function";
}

/**
 * Throws if a returned value is a function that cannot be a commit callback.
 * @param {unknown} value
 */
function checkCallback(value) {
  if (isAsyncFunction(value) || isGeneratorFunction(value)) {
    throw new TypeError(`The commit callback is async or a generator. ${CALLBACK_ADVICE}`);
  }
}

/**
 * Throws if a commit callback has returned a promise.
 * @param {unknown} value
 */
function checkCallbackResult(value) {
  if (!isPromise(value)) return;
  // Another thenable may be a query that only then() would start.
  if (isNativePromise(value)) value.catch(() => {});
  throw new TypeError(`The commit callback returned a promise. ${CALLBACK_ADVICE}`);
}

exports.checkCallback = checkCallback;
exports.checkCallbackResult = checkCallbackResult;
exports.checkHandler = checkHandler;
exports.isPromise = isPromise;
exports.NamedSnooze = NamedSnooze;
exports.Reject = Reject;
exports.Snooze = Snooze;
