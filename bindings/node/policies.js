// The policy row of each task, in which a starting worker stores the task's retry options and keeps its history.
"use strict";
const { milliseconds } = require("./connection.js");
/** @typedef {Record<string, number | string | null>} Row Columns of msg_policies. */

const RETRY_COLUMNS = ["max_attempts", "backoff_ms", "backoff_max_ms"];
const MOST_ATTEMPTS = 2 ** 31 - 1;

/**
 * Checks the retry options of a task, and returns them as its row holds them.
 * @param {import("./index.js").Connection} db
 * @param {string} name
 * @param {Record<string, unknown>} options They have their names in SQL.
 * @returns {Row}
 */
function retryColumnsOf(db, name, { max_attempts: attempts, backoff_ms: first, backoff_max_ms: most }) {
  /** @type {(option: string, given: unknown) => number | null} */
  const duration = (option, given) => (given == null ? null : milliseconds(db, `${option} of task '${name}'`, given));
  const [backoffMs, backoffMaxMs] = [duration("backoffMs", first), duration("backoffMaxMs", most)];
  const maxAttempts = attempts == null ? null : Number(attempts);
  if (maxAttempts !== null && !(Number.isInteger(maxAttempts) && maxAttempts >= 1 && maxAttempts <= MOST_ATTEMPTS)) {
    throw new RangeError(`maxAttempts of task '${name}' must be a whole number from 1 to ${MOST_ATTEMPTS}.`);
  }
  if ((backoffMaxMs ?? Infinity) < (backoffMs ?? 0) || backoffMs === Infinity || backoffMaxMs === Infinity) {
    throw new RangeError(`backoffMs and backoffMaxMs of task '${name}' must be finite, and in ascending order.`);
  }
  return { max_attempts: maxAttempts, backoff_ms: backoffMs, backoff_max_ms: backoffMaxMs };
}

/**
 * Without its retry options a task might run more often than it allows, so the worker does not start then.
 * @param {import("./access.js").Access} access
 * @param {import("./run.js").Plan} plan
 */
async function declarePolicies(access, { taskPolicies: tasks, onError }) {
  if (!tasks?.size) return;
  /** @type {(sql: string, json: unknown) => Promise<unknown>} */
  const declare = (sql, json) => access.persist(() => access.query(sql, JSON.stringify(json)), true);
  await declare("SELECT msg_task_retries(?)", Object.fromEntries(tasks)).catch((cause) => {
    const advice = "Let the worker change msg_policies, or give maxAttempts to each job instead of its task.";
    throw new Error(`The tasks' maxAttempts and backoff cannot be stored. ${advice} ${cause}`, { cause });
  });
  await declare("SELECT msg_task_history(?)", [...tasks.keys()]).catch((cause) => {
    onError(new Error(`The tasks' results may not be kept. Give them a policy with keep_ms. ${cause}`, { cause }));
  });
}

module.exports = { declarePolicies, RETRY_COLUMNS, retryColumnsOf };
