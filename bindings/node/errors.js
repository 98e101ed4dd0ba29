// Describing whatever a handler has thrown, for the store and for the log.
"use strict";
const { inspect } = require("node:util");

const REASON_LENGTH = 2000;
const DETAIL_LENGTH = 1_000_000;
const MAX_CAUSES = 100;

/**
 * Describes whatever was thrown, as text that both stores accept.
 * @param {any} error
 */
function describe(error, length = REASON_LENGTH, withStack = false) {
  let text = "The handler threw a value that cannot be shown.";
  try {
    // An error's other properties are left out, because they often hold a request's credentials.
    const isError = error instanceof Error || Error.isError(error);
    text = isError || typeof error === "string" ? String(error) : inspect(error, { depth: 0 });
    if (withStack && isError) {
      const stack = String(error.stack ?? "");
      text = stack.includes(text) ? stack : `${text}\n${stack}`;
    }
  } catch {
    // Its toString() or a getter has failed.
  }
  return Buffer.from(text.slice(0, length)).toString().replaceAll("\0", "?");
}

/**
 * Lists an error and its causes, each once.
 * @param {unknown} error
 */
function withCauses(error) {
  /** @type {Set<any>} */
  const found = new Set([error]);
  try {
    for (const next of found) {
      for (const cause of [next?.cause, ...(next instanceof AggregateError ? next.errors : [])]) {
        if (cause !== undefined && found.size < MAX_CAUSES) found.add(cause);
      }
    }
  } catch {
    // A getter has failed.
  }
  return [...found];
}

/**
 * Returns the stacks of an error and of its causes.
 * @param {unknown} error
 */
function detailOf(error) {
  return withCauses(error).map((each) => describe(each, DETAIL_LENGTH, true)).join("\nCaused by: ");
}

module.exports = { describe, detailOf, withCauses };
