// An enqueue as SQL and parameters, which an ORM runs in its own transaction.
"use strict";
const { bind, encodeOptions } = require("./convert.js");

/** @type {typeof import("./index.js").enqueueStatement} */
function enqueueStatement(topic, value, options) {
  if (typeof topic !== "string") {
    throw new TypeError("The first argument of enqueueStatement() is the topic. It takes no connection.");
  }
  const [placeholder, parameter] = bind(value);
  // Drivers bind every number as a float.
  const expression = Number.isSafeInteger(parameter) ? "CAST(? AS INTEGER)" : placeholder;
  const sql = `SELECT msg_enqueue(?, ${expression}, ?) AS id`;
  const strings = Object.assign(sql.split("?"), { raw: sql.split("?") });
  return { sql, strings, parameters: [topic, parameter, encodeOptions(options)] };
}

module.exports = { enqueueStatement };
