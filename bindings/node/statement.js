// Statements as SQL and parameters, which an ORM runs in its own transaction.
"use strict";
const { bind, encodeOptions } = require("./convert.js");

const ID = /^[0-9a-f]{24}$/i;

/**
 * @param {string} sql
 * @param {any[]} parameters
 * @returns {import("./index.js").Statement}
 */
function statementOf(sql, parameters) {
  return { sql, strings: Object.assign(sql.split("?"), { raw: sql.split("?") }), parameters };
}

/**
 * Adapts what bind() has returned to a driver that binds every number as a float.
 * @param {[string, unknown]} bound
 * @returns {[string, unknown]}
 */
function forOrm([placeholder, parameter]) {
  return [Number.isSafeInteger(parameter) ? "CAST(? AS INTEGER)" : placeholder, parameter];
}

/** @type {typeof import("./index.js").enqueueStatement} */
function enqueueStatement(topic, value, options) {
  if (typeof topic !== "string") {
    throw new TypeError("The first argument of enqueueStatement() is the topic. It takes no connection.");
  }
  const [expression, parameter] = forOrm(bind(value));
  return statementOf(`SELECT msg_enqueue(?, ${expression}, ?) AS id`, [topic, parameter, encodeOptions(options)]);
}

/**
 * @param {{id: string, token: string}} job
 * @param {[string, unknown]} result Its placeholder and its parameter.
 */
function completeStatement({ id, token }, result) {
  const [expression, parameter] = forOrm(result);
  const sql = `INSERT INTO msg_acks(id, token, action, result) VALUES (?, ?, 'complete', ${expression})`;
  return statementOf(sql, [id, token, parameter]);
}

/**
 * A value that is passed as undefined is refused, so that a missing field of a request approves nothing.
 * @type {typeof import("./index.js").signalStatement}
 */
function signalStatement(id, name, ...value) {
  if (typeof id !== "string") throw new TypeError("The id of a signal's job must be a string.");
  if (value.length > 0 && (value[0] === undefined || Number.isNaN(value[0]))) {
    throw new TypeError(`The value of signal '${name}' is ${value[0]}. Give another, or leave it out to send true.`);
  }
  const [expression, parameter] = forOrm(bind(value.length > 0 ? value[0] : true, `the value of signal '${name}'`));
  const sql = `SELECT msg_signal(?, ?, ${expression}) AS accepted`;
  return statementOf(sql, [ID.test(id) ? id : null, name, parameter]);
}

module.exports = { completeStatement, enqueueStatement, ID, signalStatement, statementOf };
