// The transaction that acknowledges finished jobs together. It runs on the second connection, if there is one.
"use strict";
const { inTransaction, query } = require("./connection.js");
/**
 * @typedef {object} Finished A job whose handler has returned.
 * @property {string} id
 * @property {string} token
 * @property {boolean} answers The result is also the answer to a call.
 * @property {string} placeholder
 * @property {unknown} result
 */
/**
 * @typedef {object} Acknowledgement
 * @property {Finished[]} jobs
 * @property {boolean} isLocal
 * @property {import("./background.js").Statement} [claim] It replaces the jobs.
 * @property {number} [busyMs] The worker has had a backlog for this long.
 */

const MAX_RESULTS = 100; // SQLite may limit a call to 127 arguments.

/** @param {Array<{id: string, token: string}>} jobs */
function claimsOf(jobs) {
  return JSON.stringify(jobs.map(({ id, token }) => ({ id, token })));
}

/**
 * Answers and acknowledges all the jobs, or none if a claim is lost. Returns the rows of the claim.
 * @param {import("./index.js").Connection} db
 * @param {Acknowledgement} acknowledgement
 */
function acknowledge(db, { jobs, isLocal, claim }) {
  // Without the write lock, a commit goes straight to MongoDB.
  query(db, isLocal ? "BEGIN IMMEDIATE" : "BEGIN");
  try {
    for (const { id, answers, placeholder, result } of jobs) {
      if (answers) query(db, `SELECT msg_reply(?, ${placeholder})`, id, result);
    }
    // With one kind of placeholder in each statement, only few statements have to be compiled.
    for (const [placeholder, rest] of Map.groupBy(jobs, (job) => job.placeholder)) {
      while (rest.length > 0) {
        const part = rest.splice(0, MAX_RESULTS);
        const sql = `SELECT msg_ack_results(?, NULL, ${part.map(() => placeholder)})`;
        query(db, sql, claimsOf(part), ...part.map(({ result }) => result));
      }
    }
    const rows = claim ? query(db, claim.sql, ...claim.parameters) : [];
    query(db, "COMMIT");
    return rows;
  } finally {
    if (inTransaction(db)) query(db, "ROLLBACK");
  }
}

module.exports = { acknowledge, claimsOf };
