// Schedules and named locks.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { milliseconds, query } = require("./connection.js");
const { bind, convertOption, encodeOptions } = require("./convert.js");

const LOCK_POLL_MS = 50;

/**
 * @param {import("./index.js").Connection} db
 * @param {string} name
 * @param {string} when
 * @param {string | import("./index.js").Task<unknown, unknown>} topic
 * @param {unknown} value
 * @param {any} [options]
 */
function schedule(db, name, when, topic, value, options) {
  const insert = "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value, options)";
  if (isTask(topic)) {
    query(db, `${insert} VALUES (?, ?, ?, json(?), ?)`, name, when, ...topic.statement(value, options).parameters);
    return;
  }
  const [placeholder, parameter] = bind(value);
  query(db, `${insert} VALUES (?, ?, ?, ${placeholder}, ?)`, name, when, topic, parameter, encodeOptions(options));
}

/**
 * @param {any} topic
 * @returns {topic is import("./index.js").Task<unknown, unknown>}
 */
function isTask(topic) {
  return typeof topic?.statement === "function";
}

/** @type {typeof import("./index.js").unschedule} */
function unschedule(db, name) {
  query(db, "DELETE FROM msg_schedules WHERE name = ?", name);
  return query(db, "SELECT changes() AS count")[0].count > 0;
}

/** @type {typeof import("./index.js").lock} */
async function lock(db, name, leaseMs, waitMs = 0) {
  const lease = convertOption("lease_ms", leaseMs);
  // A wait in SQL would block the event loop, and a second connection would be another holder.
  const deadline = performance.now() + milliseconds(db, "waitMs", waitMs);
  for (;;) {
    const [{ fence }] = query(db, "SELECT msg_lock(?, ?) AS fence", name, lease);
    const leftMs = deadline - performance.now();
    if (fence !== null || leftMs <= 0) return fence;
    await sleep(Math.min(LOCK_POLL_MS, leftMs));
  }
}

/** @type {typeof import("./index.js").unlock} */
function unlock(db, name) {
  return query(db, "SELECT msg_unlock(?) AS held", name)[0].held === 1;
}

module.exports = { lock, schedule, unlock, unschedule };
