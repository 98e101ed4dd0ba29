// The failures of steps that a handler has caught and gone past. They are stored, so that a later run goes past too.
"use strict";
const { describe } = require("./errors.js");
const { Reject } = require("./handler.js");
/** @typedef {{name: string, message: string, code?: string | number}} Failure */

const PREFIX = "failed:";
const MAX_MESSAGE_LENGTH = 10_000;

class StepFailed extends Error {
  /**
   * @param {string} step
   * @param {unknown} failure
   */
  constructor(step, failure) {
    const { name, message, code } = failureOf(failure);
    super(message);
    this.name = name;
    this.step = step;
    if (code !== undefined) this.code = code;
  }
}

/**
 * Returns the error that makes the job a dead letter, because every retry would get the same stored failure.
 * @param {StepFailed} cause
 */
function rejectionFor(cause) {
  return new Reject(
    `Step '${cause.step}' has failed in an earlier run, which caught the error and went on. To run it again, ` +
      `delete '${PREFIX}${cause.step}' and the steps that followed it from msg_steps, and then retry the job. ` +
      `Its error was ${describe(cause)}`,
    { cause },
  );
}

/**
 * An error's other properties are left out, because they often hold a request's credentials.
 * @param {any} error
 * @returns {Failure}
 */
function failureOf(error) {
  try {
    const { name, message, code } = error;
    return {
      name: typeof name === "string" ? name : "Error",
      message: typeof message === "string" ? message.slice(0, MAX_MESSAGE_LENGTH) : describe(error),
      code: typeof code === "string" || Number.isFinite(code) ? code : undefined,
    };
  } catch {
    return { name: "Error", message: describe(error) }; // It is null or undefined, or a getter has failed.
  }
}

class CaughtFailures {
  /** @type {Set<string> | undefined} The names of the job's stored failures, once they have been read. */
  #stored;
  /** @type {Map<string, {error: unknown, isCaught: () => boolean}>} */
  #unrecorded = new Map();

  get needsList() {
    return this.#stored === undefined;
  }

  /**
   * Takes the names of all the job's steps, and returns whether it has any.
   * @param {Array<{name: string}>} rows
   */
  setList(rows) {
    this.#stored = new Set(rows.map(({ name }) => name).filter((name) => name.startsWith(PREFIX)));
    return rows.length > 0;
  }

  /**
   * Returns the name of a step's failure, if one is stored.
   * @param {string} step
   */
  storedName(step) {
    return this.#stored?.has(PREFIX + step) ? PREFIX + step : undefined;
  }

  /**
   * Notes that the handler gets the error of a step that has run alone.
   * @param {string} step
   * @param {unknown} error
   * @param {() => boolean} isCaught
   */
  add(step, error, isCaught) {
    if (!this.storedName(step)) this.#unrecorded.set(step, { error, isCaught });
  }

  /** Returns the steps to record before the handler begins another one. */
  takeRecords() {
    const caught = [...this.#unrecorded].filter(([, { isCaught }]) => isCaught());
    for (const [step] of caught) {
      this.#unrecorded.delete(step);
      this.#stored?.add(PREFIX + step);
    }
    return caught.map(([step, { error }]) => ({ name: PREFIX + step, failure: failureOf(error) }));
  }
}

module.exports = { CaughtFailures, PREFIX, rejectionFor, StepFailed };
