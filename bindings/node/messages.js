// Sending: jobs, broadcasts and replies.
"use strict";
const { atomically, query } = require("./connection.js");
const { bind, encodeOptions } = require("./convert.js");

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

module.exports = { enqueue, enqueueMany, reply, send };
