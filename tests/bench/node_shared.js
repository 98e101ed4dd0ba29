// These functions serve all benchmarks of Node.js.
"use strict";
const { randomUUID } = require("node:crypto");

/** @returns {string} The URL of an empty database on the run's MongoDB servers. */
function newDatabase() {
  // The class URL rejects a list of hosts.
  const servers = String(process.env.MSG_TEST_MONGODB_URI);
  return servers.replace(/^(.*?\/\/[^/?]*)[^?]*/, `$1/node_${randomUUID().replaceAll("-", "")}`);
}

/**
 * @param {number[]} values
 * @returns {number}
 */
function median(values) {
  return values.toSorted((a, b) => a - b)[values.length >> 1];
}

/**
 * Prints a line in the format of figures.py.
 * @param {[figure: string, ours: number, baseline: number, unit: string]} fields
 */
function report(...fields) {
  console.log(fields.join("\t"));
}

module.exports = { median, newDatabase, report };
