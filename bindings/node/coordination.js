// Schedules and named locks.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { milliseconds, query } = require("./connection.js");
const { bind, convertOption, encodeOptions } = require("./convert.js");

const LOCK_POLL_MS = 50;

/** @type {typeof import("./index.js").schedule} */
function schedule(db, name, when, topic, value, options) {
  const [placeholder, parameter] = bind(value);
  const sql = `INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value, options)
    VALUES (?, ?, ?, ${placeholder}, ?)`;
  query(db, sql, name, when, topic, parameter, encodeOptions(options));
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
