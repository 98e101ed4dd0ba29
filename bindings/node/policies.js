// The policy row of each task, in which a starting worker stores the task's retry options and keeps its history.
"use strict";
const { milliseconds } = require("./connection.js");
/** @typedef {Record<string, number | string | null>} Row Columns of msg_policies. */

const RETRY_COLUMNS = ["max_attempts", "backoff_ms", "backoff_max_ms"];
const MOST_ATTEMPTS = 2 ** 31 - 1;
// The engine knows this default by the row's spelling (policy_set.c), and lets any other keep_ms override it.
const KEEP = "7d";
const READ = "SELECT topic, max_attempts, backoff_ms, backoff_max_ms FROM msg_policies";
const WITHOUT_HISTORY = "SELECT value FROM json_each(?) WHERE msg_policy(value, 'keep_ms') IS NULL";
const GIVEN = `SELECT ${["topic", ...RETRY_COLUMNS, "keep_ms"].map((name) => `value ->> '${name}' AS ${name}`)}
  FROM json_each(?)`;
const INSERT = `INSERT OR IGNORE INTO msg_policies(topic, ${RETRY_COLUMNS}, keep_ms) ${GIVEN}`;
// The plus makes a statement read the table once, instead of asking MongoDB for each row.
const UPDATE = `UPDATE msg_policies AS old SET ${RETRY_COLUMNS.map((name) => `${name} = given.${name}`)},
  keep_ms = coalesce(old.keep_ms, given.keep_ms) FROM (${GIVEN}) AS given WHERE +old.topic = given.topic`;
const DELETE_IF_EMPTY = `DELETE FROM msg_policies WHERE +topic IN (SELECT value ->> 'topic' FROM json_each(?))
  AND NOT paused AND coalesce(high_water, max_claimed, rate_per_s, keep_ms, fair_groups, ${RETRY_COLUMNS}) IS NULL`;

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

/** @param {Row} row */
function hasRetries(row) {
  return RETRY_COLUMNS.some((name) => row[name] !== null);
}

/**
 * Returns the rows to insert and to update. The pattern of a task's own row matches only its topic, so an
 * application's row with the exact name stays free and wins.
 * @param {Map<string, Row>} tasks The retry columns for each topic.
 * @param {Map<string, Row>} stored
 * @param {Set<string>} withoutHistory
 */
function changesOf(tasks, stored, withoutHistory) {
  const [inserts, updates] = /** @type {Row[][]} */ ([[], []]);
  for (const [topic, columns] of tasks) {
    const pattern = topic.replace(/^./u, "[$&]");
    const [own, exact] = [stored.get(pattern), stored.get(topic)];
    const row = { topic: pattern, ...columns, keep_ms: withoutHistory.has(topic) ? KEEP : null };
    const differs = row.keep_ms || RETRY_COLUMNS.some((name) => columns[name] !== (own?.[name] ?? null));
    if (differs) (own ? updates : inserts).push(row);
    // A row of version 0.8.0 has 'none' in each column that it left unset, which would lift the task's option.
    const lifted = RETRY_COLUMNS.filter((name) => columns[name] !== null && exact?.[name] === "none");
    if (lifted.length > 0) updates.push({ ...exact, ...Object.fromEntries(lifted.map((name) => [name, null])) });
  }
  return { inserts, updates };
}

/**
 * Returns the rows that do not have what the tasks' code says.
 * @param {import("./access.js").Access} access
 * @param {Map<string, Row>} tasks
 * @param {Set<string>} withoutHistory
 */
async function readChanges(access, tasks, withoutHistory = new Set()) {
  return changesOf(tasks, new Map((await access.query(READ)).map((row) => [row.topic, row])), withoutHistory);
}

/**
 * @param {import("./access.js").Access} access
 * @param {{inserts: Row[], updates: Row[]}} changes
 */
async function write(access, { inserts, updates }) {
  const cleared = updates.filter((row) => !hasRetries(row));
  if (updates.length > 0) await access.query(UPDATE, JSON.stringify(updates));
  if (cleared.length > 0) await access.query(DELETE_IF_EMPTY, JSON.stringify(cleared));
  if (inserts.length > 0) await access.query(INSERT, JSON.stringify(inserts));
}

/**
 * Stores the rows of the worker's tasks with a few statements, and writes nothing if they are up to date. Without its
 * retry options a task might run more often than it allows, so the worker does not start then.
 * @param {import("./access.js").Access} access
 * @param {import("./run.js").Plan} plan
 */
async function declarePolicies(access, { taskPolicies: tasks, onError }) {
  if (!tasks?.size) return;
  const retried = new Map([...tasks].filter(([, columns]) => hasRetries(columns)));
  const declareAll = async () => {
    const missing = await access.query(WITHOUT_HISTORY, JSON.stringify([...tasks.keys()]));
    const changes = await readChanges(access, tasks, new Set(missing.map(({ value }) => value)));
    await write(access, changes);
    return changes.inserts.length === 0;
  };
  const isComplete = await access.persist(declareAll, true).catch((cause) => {
    onError(new Error(`The tasks' results may not be kept. Give them a policy with keep_ms. ${cause}`, { cause }));
  });
  if (isComplete || retried.size === 0) return;
  // Another worker may have inserted a row first, or only the history may have been refused.
  await access.persist(async () => write(access, await readChanges(access, retried)), true).catch((cause) => {
    const advice = "Let the worker change msg_policies, or give maxAttempts to each job instead of its task.";
    throw new Error(`The tasks' maxAttempts and backoff cannot be stored. ${advice} ${cause}`, { cause });
  });
}

module.exports = { declarePolicies, RETRY_COLUMNS, retryColumnsOf };
