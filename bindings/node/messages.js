// Sending: jobs, broadcasts, requests and replies.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { pooled } = require("./background.js");
const { atomically, milliseconds, query } = require("./connection.js");
const { bind, convertOption, encodeOptions } = require("./convert.js");

const MAX_POLL_MS = 100;
const requestPoolOf = pooled(16);

/**
 * Wraps a SQL function that sends one message. Unlike an INSERT, it returns the message's id.
 * @param {string} name
 * @returns {typeof import("./index.js").send}
 */
function sendFunction(name) {
  return (db, address, value, options) => {
    const [placeholder, parameter] = bind(value);
    const sql = `SELECT ${name}(?, ${placeholder}, ?) AS id`;
    return query(db, sql, address, parameter, encodeOptions(options))[0].id;
  };
}

const enqueue = sendFunction("msg_enqueue");
const send = sendFunction("msg_send");
const reply = sendFunction("msg_reply");

/** @type {typeof import("./index.js").enqueueMany} */
function enqueueMany(db, topic, values, options) {
  if (typeof values === "string" || values instanceof Uint8Array) {
    throw new TypeError("enqueueMany() needs an array of values. Use enqueue() for a single job.");
  }
  const encoded = encodeOptions(options);
  atomically(db, () => {
    for (const value of values) {
      const [placeholder, parameter] = bind(value);
      const sql = `INSERT INTO msg_jobs(topic, value, options) VALUES (?, ${placeholder}, ?)`;
      query(db, sql, topic, parameter, encoded);
    }
  });
}

/** @type {typeof import("./index.js").request} */
async function request(db, topic, value, timeoutMs, options) {
  const [placeholder, parameter] = bind(value);
  const sql = `SELECT value FROM msg_request(?, ${placeholder}, ?, ?)`;
  const limit = convertOption("timeout_ms", timeoutMs);
  const [answer] = await requestPoolOf(db)(sql, topic, parameter, limit, encodeOptions(options));
  if (!answer) {
    const error = new Error(`The request on '${topic}' got no answer (timeoutMs: ${timeoutMs}).`);
    throw Object.assign(error, { code: "MSG_TIMEOUT" });
  }
  return answer.value;
}

/**
 * Polls on `db`, because the answers are addressed to its node and a wait would block the thread.
 * @type {typeof import("./index.js").answers}
 */
async function answers(db, id, timeoutMs = 0, count = undefined) {
  const deadline = performance.now() + milliseconds(db, "timeoutMs", timeoutMs);
  /** @type {import("./index.js").Value[]} */
  const values = [];
  for (let pauseMs = 1; ; pauseMs = Math.min(2 * pauseMs, MAX_POLL_MS)) {
    const missing = count === undefined ? null : count - values.length;
    try {
      // A table in temp holds no read lock, so the call can wait for another writer. better-sqlite3
      // refuses even CREATE ... IF NOT EXISTS while the application has an iterator open.
      if (query(db, "SELECT 1 FROM temp.sqlite_schema WHERE name = '_msg_answers'").length === 0) {
        query(db, "CREATE VIRTUAL TABLE temp._msg_answers USING msg_answers");
      }
      const rows = query(db, "SELECT value FROM _msg_answers(?, 0, ?)", id, missing);
      for (const row of rows) values.push(row.value);
    } catch (error) {
      if (values.length === 0) throw error;
      return values; // These cannot be received again.
    }
    const leftMs = deadline - performance.now();
    if (values.length >= (count ?? 1) || leftMs <= 0) return values;
    await sleep(Math.min(pauseMs, leftMs));
  }
}

module.exports = { answers, enqueue, enqueueMany, reply, request, send };
