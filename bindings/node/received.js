// Making messages from the rows of msg_await and msg_claim.
"use strict";
const { parseJson } = require("./json.js");
/** @typedef {import("./index.js").Message} Message */

const COLUMNS = "id, topic, value, sender, msg, map, additional, extra, timestamp";

/** @type {WeakMap<object, {id: string, topic: string}>} The event from which a durable subscription has made a job. */
const events = new WeakMap();

/**
 * Reads a message's `map`, `additional` or `extra`. JSON of another kind, which any program may write, counts as empty.
 * @template {object} T
 * @param {string | null} text
 * @param {T} empty
 * @returns {T}
 */
function parseLike(text, empty) {
  try {
    const value = text === null ? null : parseJson(text);
    return value !== null && typeof value === "object" && Array.isArray(value) === Array.isArray(empty) ? value : empty;
  } catch {
    return empty;
  }
}

/**
 * @param {any} row It has the COLUMNS.
 * @returns {Message}
 */
function messageOf(row) {
  const { id, topic, value, sender, msg, timestamp } = row;
  const [map, additional, extra] = [parseLike(row.map, {}), parseLike(row.additional, []), parseLike(row.extra, {})];
  const json = () => (typeof value === "number" ? value : parseJson(String(value)));
  return { id, topic, value, sender, msg, map, additional, extra, timestamp, json };
}

module.exports = { COLUMNS, events, messageOf };
