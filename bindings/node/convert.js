// Converting payloads and options for the extension. What would be lost is refused.
"use strict";
const { isBoxedPrimitive, isDate, isNativeError, isTypedArray } = require("node:util/types");

/** @param {unknown} value */
function kindOf(value) {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

/**
 * Tells whether JSON.stringify would drop an object's content, as for a Map, a promise or an error.
 * @param {unknown} value
 */
function hidesContent(value) {
  if (typeof value !== "object" || value === null || isTypedArray(value)) return false;
  if (["Object", "Array"].includes(kindOf(value))) return false;
  return isNativeError(value) || Object.keys(value).length === 0;
}

/**
 * Does what JSON.stringify does, but throws where that would write {} or null for something else.
 * @param {unknown} root
 * @param {string} subject Names `root` in an error.
 */
function toJson(root, subject) {
  return JSON.stringify(root, function (key, converted) {
    const given = this[key];
    const value = isBoxedPrimitive(converted) ? converted.valueOf() : converted;
    const isCode = typeof value === "function" || typeof value === "symbol";
    const isNumeric = typeof value === "number" || (value === null && isDate(given));
    const where = () => (key ? `'${key}' in ${subject}` : subject);
    if (isNumeric && !Number.isFinite(value)) {
      throw new RangeError(`JSON cannot hold ${where()}, which is ${given}. Give it a finite value.`);
    }
    if (hidesContent(value) || (isCode && Array.isArray(this))) {
      throw new TypeError(
        `JSON cannot hold ${where()}, which is of type ${kindOf(value)}. ` +
          "Convert it to a plain object, an array or a string.",
      );
    }
    return value;
  });
}

/**
 * Returns the SQL placeholder and the parameter of a payload.
 * @param {unknown} value
 * @param {string} [subject] Names `value` in an error.
 * @returns {[string, any]}
 */
function bind(value, subject = "the value of the message") {
  if (value === undefined || Number.isNaN(value)) {
    throw new TypeError(`SQLite cannot hold ${subject}, which is ${value}. Use null for no value.`);
  }
  const isScalar = value === null || ["string", "number", "bigint"].includes(typeof value);
  if (isScalar || value instanceof Uint8Array) return ["?", value];
  if (!["Object", "Array", "Boolean"].includes(kindOf(value)) && !("toJSON" in Object(value))) {
    throw new TypeError(
      `SQLite cannot hold ${subject}, which is of type ${kindOf(value)}. ` +
        "Use a plain object, an array or a Buffer.",
    );
  }
  return ["json(?)", toJson(value, subject)];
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
  if (typeof value !== "number") return typeof value === "bigint" ? String(value) : value;
  if (!Number.isFinite(value)) {
    throw new RangeError(`The option ${name} is ${given}. Give it a finite value.`);
  }
  return isDuration || name === "deliver_at" ? whole(value) : value;
}

/**
 * Returns options as the JSON that the extension reads.
 * @param {object} [options]
 * @param {object} [defaults] These apply where an option is absent or undefined.
 */
function encodeOptions(options = {}, defaults = {}) {
  if (typeof options !== "object" || hidesContent(options)) {
    throw new TypeError("The options must be a plain object.");
  }
  const given = [...Object.entries(defaults), ...Object.entries(options ?? {})];
  const entries = given.filter(([, value]) => value !== undefined).map(([name, value]) => {
    const sqlName = name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    return [sqlName, convertOption(sqlName, value)];
  });
  return toJson(Object.fromEntries(entries), "the options");
}

module.exports = { bind, convertOption, encodeOptions, toJson, whole };
