// Writing and reading JSON such that no value changes silently.
"use strict";
const { isBoxedPrimitive, isDate, isTypedArray, isUint8Array } = require("node:util/types");
/**
 * What may be written besides plain JSON and the integers that need a bigint:
 * - "plain": Nothing.
 * - "toJSON": A value that has toJSON(), because a schema decides what the handler gets.
 * - "lenient": Whatever JSON.stringify writes without losing all of its content.
 * - "tagged": The same, but each Date, Buffer and bigint gets a tag from which revive() restores it.
 * @typedef {"plain" | "toJSON" | "lenient" | "tagged"} Mode
 */

// The tags are not those of MongoDB's Extended JSON, such as $date, which ordinary results may contain.
const TAG_PREFIX = '"$js';
/** @type {Map<string, (text: string) => unknown>} */
const REVIVERS = new Map(
  Object.entries({
    $jsDate: (/** @type {string} */ text) => new Date(text),
    $jsBuffer: (/** @type {string} */ text) => Buffer.from(text, "base64"),
    $jsBigInt: (/** @type {string} */ text) => (/^-?\d+$/.test(text) ? BigInt(text) : text),
  }),
);
// A key of the user's own that looks like a tag is stored with one more "$js" in front.
const LIKE_TAG = /^(\$js)+(Date|Buffer|BigInt)$/;
const QUICK_DEPTH = 100; // A value that is deeper may have a cycle.
// With the digits spelled out, V8 skips ahead instead of trying each position.
const MAY_HAVE_LONG_INTEGER = RegExp(`${"\\d".repeat(16)}(?<![."\\d]\\d{16})`);

/** @param {unknown} value */
function kindOf(value) {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

/**
 * Tells whether an object is a literal or an ordinary array. It may come from another realm, as it does under Jest.
 * @param {object} value
 */
function isPlain(value) {
  const prototype = Object.getPrototypeOf(value);
  if (prototype === Object.prototype || prototype === null) return true;
  return Array.isArray(value) ? Array.isArray(prototype) : Object.getPrototypeOf(prototype) === null;
}

/**
 * Tells whether JSON.stringify, which is much faster than a Writer, gives the right text in every mode.
 * @param {any} value
 * @returns {boolean}
 */
function isOrdinary(value, depth = 0) {
  if (typeof value === "string" || typeof value === "boolean" || value === null) return true;
  if (typeof value === "number") return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  if (typeof value !== "object" || depth > QUICK_DEPTH || !isPlain(value) || "toJSON" in value) return false;
  if (Array.isArray(value)) {
    for (const element of value) if (!isOrdinary(element, depth + 1)) return false;
    return true;
  }
  for (const name in value) {
    const member = value[name];
    if (name[0] === "$" || (member !== undefined && !isOrdinary(member, depth + 1))) return false;
  }
  return true;
}

/** @param {any} value */
function tagOf(value) {
  if (typeof value === "bigint") return `{"$jsBigInt":"${value}"}`;
  if (isDate(value)) return `{"$jsDate":"${value.toISOString()}"}`;
  return isUint8Array(value) ? `{"$jsBuffer":"${Buffer.from(value).toString("base64")}"}` : undefined;
}

/** Unlike JSON.stringify, this sees each value before its toJSON(), and can write the digits of a bigint. */
class Writer {
  #subject;
  #mode;
  #isStrict;
  /** @type {object[]} */
  #ancestors = [];

  /**
   * @param {string} subject
   * @param {Mode} mode
   */
  constructor(subject, mode) {
    this.#subject = subject;
    this.#mode = mode;
    this.#isStrict = mode === "plain" || mode === "toJSON";
  }

  /**
   * Returns undefined for a member that is left out.
   * @param {any} value
   * @param {string | number} key
   * @returns {string | undefined}
   */
  write(value, key, mayConvert = this.#mode !== "plain") {
    if (typeof value === "string") return JSON.stringify(value);
    if (typeof value === "number") return this.#writeNumber(value, key);
    if (typeof value === "boolean" || value === null) return String(value);
    if (value === undefined) return undefined;
    const isConvertible = typeof value.toJSON === "function";
    if (isConvertible && isDate(value) && Number.isNaN(value.getTime())) this.#refuseNonFinite(value, key);
    const tag = this.#mode === "tagged" && (typeof value === "bigint" || !isPlain(value)) && tagOf(value);
    if (tag) return tag;
    if (typeof value === "bigint" && !Number.isSafeInteger(Number(value))) return String(value);
    if (isConvertible && mayConvert) return this.write(value.toJSON(String(key)), key, false);
    if (typeof value === "bigint") this.#refuse(key, "is a bigint that would arrive as a number. Pass it to Number().");
    if (typeof value === "object") return this.#writeObject(value, key);
    return this.#isStrict || key === "" || typeof key === "number" ? this.#refuseType(value, key) : undefined;
  }

  /**
   * Without an exponent, a number beyond 2^53 would be read as an exact integer.
   * @param {number} value
   * @param {string | number} key
   */
  #writeNumber(value, key) {
    if (Math.abs(value) <= Number.MAX_SAFE_INTEGER) return String(value);
    return Number.isFinite(value) ? value.toExponential() : this.#refuseNonFinite(value, key);
  }

  /**
   * @param {any} value
   * @param {string | number} key
   */
  #writeObject(value, key) {
    const isInstance = !isPlain(value);
    if (isInstance && (this.#isStrict || Error.isError(value))) this.#refuseType(value, key);
    if (isInstance && isBoxedPrimitive(value)) return this.write(value.valueOf(), key, false);
    if (this.#ancestors.includes(value)) this.#refuse(key, "contains itself. Remove the cycle.");
    this.#ancestors.push(value);
    const json = Array.isArray(value) ? this.#writeElements(value) : this.#writeMembers(value);
    this.#ancestors.pop();
    return isInstance && json === "{}" && !isTypedArray(value) ? this.#refuseType(value, key) : json;
  }

  /** @param {unknown[]} array */
  #writeElements(array) {
    let json = "";
    for (let i = 0; i < array.length; i++) {
      const element = this.write(array[i], i);
      if (element === undefined && this.#isStrict) this.#refuse(i, "is undefined. Use null for no value.");
      json += i === 0 ? (element ?? "null") : `,${element ?? "null"}`;
    }
    return `[${json}]`;
  }

  /** @param {Record<string, unknown>} object */
  #writeMembers(object) {
    let json = "";
    for (const name of Object.keys(object)) {
      const member = this.write(object[name], name);
      if (member === undefined) continue;
      const isEscaped = this.#mode === "tagged" && LIKE_TAG.test(name);
      json += `${json && ","}${JSON.stringify(isEscaped ? `$js${name}` : name)}:${member}`;
    }
    return `{${json}}`;
  }

  /** @type {(value: unknown, key: string | number) => never} */
  #refuseNonFinite(value, key) {
    return this.#refuse(key, `is ${value}. Give it a finite value.`, RangeError);
  }

  /** @type {(value: any, key: string | number) => never} */
  #refuseType(value, key) {
    const type = value.constructor?.name || kindOf(value);
    return this.#refuse(key, `is of type ${type}. Convert it to a plain object, an array or a string.`);
  }

  /** @type {(key: string | number, problem: string, ErrorClass?: new (message: string) => Error) => never} */
  #refuse(key, problem, ErrorClass = TypeError) {
    throw new ErrorClass(`JSON cannot hold ${key === "" ? "" : `'${key}' in `}${this.#subject}, which ${problem}`);
  }
}

/**
 * Returns a value as JSON, or throws if `mode` does not allow it. A member that is undefined is left out.
 * @param {unknown} value
 * @param {string} subject Names `value` in an error.
 * @param {Mode} mode
 */
function toJson(value, subject, mode) {
  return isOrdinary(value) ? JSON.stringify(value) : (new Writer(subject, mode).write(value, "") ?? "null");
}

/**
 * @param {string} _key
 * @param {unknown} value
 * @param {{source?: string}} [context]
 */
function keepDigits(_key, value, { source = "" } = {}) {
  return typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? BigInt(source) : value;
}

/**
 * Does what JSON.parse does, but an integer beyond 2^53 becomes a bigint.
 * @param {string} json
 * @returns {any}
 */
function parseJson(json) {
  return MAY_HAVE_LONG_INTEGER.test(json) ? JSON.parse(json, keepDigits) : JSON.parse(json);
}

/**
 * @param {any} value
 * @returns {unknown}
 */
function reviveTags(value) {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(reviveTags);
  const members = Object.entries(value);
  const reviver = members.length === 1 && typeof members[0][1] === "string" && REVIVERS.get(members[0][0]);
  if (reviver) return reviver(members[0][1]);
  const unescape = (/** @type {string} */ name) => (LIKE_TAG.test(name) ? name.replace("$js$js", "$js") : name);
  return Object.fromEntries(members.map(([name, member]) => [unescape(name), reviveTags(member)]));
}

/**
 * Restores what the mode "tagged" has written.
 * @param {unknown} parsed
 * @param {string} json The text that `parsed` comes from.
 * @returns {any}
 */
function revive(parsed, json) {
  return json.includes(TAG_PREFIX) ? reviveTags(parsed) : parsed;
}

module.exports = { kindOf, parseJson, revive, toJson };
