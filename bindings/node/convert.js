// Converting payloads and options for the extension. What would be lost is refused.
"use strict";
const { isDate } = require("node:util/types");
const { kindOf, toJson } = require("./json.js");

const TEN_YEARS_MS = 3653 * 86_400_000;

/**
 * Returns the SQL placeholder and the parameter of a payload.
 * @param {any} value
 * @param {string} [subject] Names `value` in an error.
 * @param {import("./json.js").Mode} [mode]
 * @returns {[string, any]}
 */
function bind(value, subject = "the value of the message", mode = "plain") {
  if (value === undefined || Number.isNaN(value)) {
    throw new TypeError(`SQLite cannot hold ${subject}, which is ${value}. Use null for no value.`);
  }
  if (mode === "plain" && typeof value === "string" && !value.isWellFormed()) {
    throw new TypeError(`SQLite cannot hold ${subject}, which has half of a surrogate pair. Put it in an array.`);
  }
  const isScalar = value === null || ["string", "number", "bigint"].includes(typeof value);
  if (isScalar || value instanceof Uint8Array) return ["?", value];
  if (!["Object", "Array", "Boolean"].includes(kindOf(value)) && !("toJSON" in Object(value))) {
    throw new TypeError(
      `SQLite cannot hold ${subject}, which is of type ${kindOf(value)}. ` +
        "Use a plain object, an array or a Buffer.",
    );
  }
  return ["json(?)", toJson(value, subject, mode)];
}

/**
 * Does what bind() does for the result of a step or a job, which may hold dates, buffers and bigints.
 * @param {any} value
 * @param {string} subject
 * @returns {[string, any]}
 */
function bindResult(value, subject) {
  const needsJson = typeof value === "bigint"
    ? Number.isSafeInteger(Number(value)) || BigInt.asIntN(64, value) !== value
    : typeof value === "string" && !value.isWellFormed();
  return needsJson ? ["json(?)", toJson(value, subject, "tagged")] : bind(value ?? null, subject, "tagged");
}

/**
 * Returns the reason if a job's stored result says that the real one could not be stored.
 * @param {any} result
 * @returns {string | undefined}
 */
function lossIn(result) {
  return typeof result?.$error === "string" && Object.keys(result).length === 1 ? result.$error : undefined;
}

/**
 * Does what bindResult() does, but refuses a value that would be taken for a lost result.
 * @param {unknown} value
 */
function bindJobResult(value) {
  const bound = bindResult(value, "the job's result");
  if (bound[0] !== "?" && bound[1].startsWith('{"$error":') && lossIn(JSON.parse(bound[1])) !== undefined) {
    throw new TypeError("The job's result has only the key $error, which marks a lost result. Rename the key.");
  }
  return bound;
}

/**
 * Returns what is stored in place of a job's result that cannot be stored.
 * @param {string} reason
 */
function bindLoss(reason) {
  return bind({ $error: reason });
}

/**
 * Refuses a number of milliseconds that is far more likely a timestamp than a duration.
 * @param {string} subject
 * @param {unknown} given
 */
function refuseTimestamp(subject, given) {
  if (typeof given === "object" || !(Number(given) > TEN_YEARS_MS && Number(given) < Infinity)) return;
  throw new RangeError(
    `${subject} is ${given} ms, which is more than ten years and looks like a timestamp. ` +
      'Give it the time that is left, or text with a unit such as "30d".',
  );
}

/**
 * Rounds milliseconds, but not down to 0, which many options read as "never" or "at once".
 * @param {number} ms
 */
function whole(ms) {
  return ms > 0 ? Math.max(1, Math.round(ms)) : ms;
}

/**
 * Converts an option by what its name means. The extension checks the result.
 * @param {string} name The name in SQL.
 * @param {unknown} given
 */
function convertOption(name, given) {
  const isDuration = name.endsWith("_ms");
  let value = given;
  if (isDate(given)) {
    if (isDuration && name !== "delay_ms") {
      throw new TypeError(`The option ${name} is a duration, but got a Date. Give it milliseconds.`);
    }
    value = isDuration ? Math.max(0, given.getTime() - Date.now()) : given.getTime();
  }
  if (typeof value === "function" || typeof value === "symbol") {
    throw new TypeError(`The option ${name} is a ${typeof value}. Give it a value.`);
  }
  if (name === "delay_ms") refuseTimestamp("The option delay_ms", given);
  if (typeof value !== "number") return typeof value === "bigint" ? String(value) : value;
  if (!Number.isFinite(value)) {
    throw new RangeError(`The option ${name} is ${given}. Give it a finite value.`);
  }
  return isDuration || name === "deliver_at" ? whole(value) : value;
}

/** @param {string} name An option's name in camelCase, or as SQL spells it. */
function sqlNameOf(name) {
  return name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}

/**
 * Returns options as the JSON that the extension reads.
 * @param {object} [options]
 * @param {object} [defaults] These apply where an option is absent or undefined.
 */
function encodeOptions(options = {}, defaults = {}) {
  if (options !== null && kindOf(options) !== "Object") throw new TypeError("The options must be a plain object.");
  const given = [...Object.entries(defaults), ...Object.entries(options ?? {})];
  const entries = given.filter(([, value]) => value !== undefined).map(([name, value]) => {
    const sqlName = sqlNameOf(name);
    // The receiver gets these as it gets the payload.
    if (["map", "additional", "extra"].includes(name)) toJson(value, `the option ${name}`, "plain");
    const converted = convertOption(sqlName, value);
    // The extension refuses a long delay without a unit, because it looks like a timestamp.
    return [sqlName, sqlName === "delay_ms" && isDate(value) ? `${converted}ms` : converted];
  });
  return toJson(Object.fromEntries(entries), "the options", "lenient");
}

module.exports = {
  bind,
  bindJobResult,
  bindLoss,
  bindResult,
  convertOption,
  encodeOptions,
  lossIn,
  refuseTimestamp,
  sqlNameOf,
  whole,
};
