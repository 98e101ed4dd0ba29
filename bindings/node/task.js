// Tasks: a topic with its handler, the options of its jobs and the schema of their payloads.
"use strict";
const { isAsyncFunction } = require("node:util/types");
const { query } = require("./connection.js");
const { encodeOptions, toJson } = require("./convert.js");
const { checkHandler, isPromise, Reject } = require("./handler.js");
const { statementOf } = require("./statement.js");
const { result } = require("./status.js");
/** @typedef {import("./index.js").Job} Job */
/** @typedef {import("./index.js").Schema<unknown, unknown>} Schema */
/** @typedef {Awaited<ReturnType<Schema["~standard"]["validate"]>>} Outcome */

const NAME = /^[\p{L}\p{N}_][^*?[\p{Cc}\p{Surrogate}]*$/u;
const MAX_NAME_BYTES = 255;
const MAX_PATTERN_BYTES = 512;
const MAX_TASKS = 1000; // A claim tests this many topics before it leases a job.
const MAX_ISSUES = 10;
const WITHOUT_HISTORY = "SELECT value FROM json_each(?) WHERE msg_policy(value, 'keep_ms') IS NULL";
const KEEP_HISTORY = "INSERT OR IGNORE INTO msg_policies(topic, keep_ms) SELECT value, '7d' FROM json_each(?)";

/** @type {WeakMap<object, {handler: import("./index.js").Handler, timeoutMs?: import("./index.js").Duration}>} */
const definitions = new WeakMap();

/**
 * Returns the output of a schema, or throws an error that names the wrong fields.
 * @param {string} name
 * @param {Outcome} outcome
 * @param {new (message: string) => Error} ErrorClass
 */
function outputOf(name, outcome, ErrorClass) {
  const { issues } = outcome;
  if (!issues) return outcome.value;
  const lines = issues.slice(0, MAX_ISSUES).map(({ message, path = [] }) => {
    const field = Array.from(path, (part) => String(typeof part === "object" ? part.key : part)).join(".");
    return field ? `${field}: ${message}` : message;
  });
  const error = new ErrorClass(`The JSON payload of task '${name}' does not match its schema: ${lines.join("; ")}`);
  throw Object.assign(error, { code: "MSG_INVALID_PAYLOAD", issues });
}

/**
 * Makes a worker's handler from that of a task. It is async if the task's is.
 * @param {string} name
 * @param {Schema | undefined} schema
 * @param {(data: unknown, job: Job) => unknown} handler
 * @returns {import("./index.js").Handler}
 */
function adapt(name, schema, handler) {
  /** @param {Job} job */
  const validate = (job) => {
    let value;
    try {
      value = job.value === null ? undefined : job.json();
    } catch (cause) {
      throw new Reject(`The payload of task '${name}' is not JSON.`, { cause });
    }
    return schema ? schema["~standard"].validate(value) : { value };
  };
  /** @type {(outcome: Outcome, job: Job) => unknown} */
  const run = (outcome, job) => handler(outputOf(name, outcome, Reject), job);
  if (isAsyncFunction(handler)) return async (job) => run(await validate(job), job);
  return (job) => {
    const outcome = validate(job);
    if (!isPromise(outcome)) return run(outcome, job);
    return outcome.then((checked) => Object.assign(() => run(checked, job), { isHandler: true }));
  };
}

/**
 * @param {string} name
 * @param {any} options
 * @param {any} [handler]
 * @returns {import("./index.js").Task<any, any>}
 */
function defineTask(name, options, handler) {
  if (typeof options === "function" && handler === undefined) return defineTask(name, {}, options);
  if (typeof name !== "string" || !NAME.test(name) || Buffer.byteLength(name) > MAX_NAME_BYTES) {
    throw new TypeError(
      `The first argument of defineTask() is the task's name. Give it up to ${MAX_NAME_BYTES} bytes of text ` +
        "that begin with a letter or digit, and have no *, ? or [.",
    );
  }
  checkHandler(handler);
  const { schema, timeoutMs, ...defaults } = options ?? {};
  if (options?.["~standard"] || (schema !== undefined && typeof schema?.["~standard"]?.validate !== "function")) {
    throw new TypeError(`Give task '${name}' its schema as { schema }, and use a Standard Schema such as zod's.`);
  }
  /** @type {import("./index.js").Task<any, any>["statement"]} */
  const statement = (data, overrides) => {
    if (typeof data?.prepare === "function") throw new TypeError(`${name}.statement() takes no connection.`);
    const json = data === undefined ? null : toJson(data, `the payload of task '${name}'`);
    if (json === undefined) throw new TypeError(`JSON cannot hold the payload of task '${name}', a ${typeof data}.`);
    const outcome = schema?.["~standard"].validate(json === null ? undefined : JSON.parse(json)) ?? {};
    if (isPromise(outcome)) outcome.then(undefined, () => {}); // Only the worker can wait for this one.
    else outputOf(name, outcome, TypeError);
    return statementOf("SELECT msg_enqueue(?, json(?), ?) AS id", [name, json, encodeOptions(overrides, defaults)]);
  };
  /** @type {import("./index.js").Task<any, any>} */
  const task = {
    name,
    handler,
    statement,
    enqueue(db, data, overrides) {
      const { sql, parameters } = statement(data, overrides);
      return query(db, sql, ...parameters)[0].id;
    },
    result: (db, id, limitMs) => result(db, id, limitMs),
  };
  definitions.set(task, { handler: adapt(name, schema, handler), timeoutMs });
  return Object.freeze(task);
}

/**
 * Checks a worker's tasks, and returns the handler and the timeout for each name.
 * @param {readonly any[]} tasks
 */
function definitionsOf(tasks) {
  if (tasks.length === 0 || tasks.length > MAX_TASKS) {
    throw new RangeError(`A worker takes 1 to ${MAX_TASKS} tasks, not ${tasks.length}.`);
  }
  /** @type {Map<string, NonNullable<ReturnType<typeof definitions.get>>>} */
  const found = new Map();
  for (const [index, task] of tasks.entries()) {
    const definition = definitions.get(task);
    if (!definition) throw new TypeError(`Element ${index} of the worker's tasks does not come from defineTask().`);
    if (found.has(task.name)) throw new TypeError(`The worker has two tasks named '${task.name}'. Rename one.`);
    found.set(task.name, definition);
  }
  return found;
}

/**
 * Returns a pattern for these topics. If it cannot hold their whole names, the claim has to test them too.
 * @param {string[]} names
 * @returns {{pattern: string, onlyTopics?: string[]}}
 */
function patternOf(names) {
  if (names.length === 1) return { pattern: names[0] };
  for (let length = MAX_NAME_BYTES; length > 0; length--) {
    const beginnings = names.map((name) => [...name].slice(0, length).join(""));
    const choices = [...new Set(beginnings)].map((text) => text.replace(/[\\^$.+(){}|]/g, "\\$&")).join("|");
    const isExact = length === MAX_NAME_BYTES;
    const pattern = `/^(${choices})${isExact ? "$" : ""}/`;
    if (Buffer.byteLength(pattern) <= MAX_PATTERN_BYTES) return isExact ? { pattern } : { pattern, onlyTopics: names };
  }
  return { pattern: "*", onlyTopics: names };
}

/**
 * Keeps the runs of the worker's tasks for seven days, unless a policy gives them a keep_ms. The engine
 * knows these rows by their spelling (policy_set.c), and lets any other keep_ms override them.
 * @param {import("./access.js").Access} access
 * @param {import("./run.js").Plan} plan
 */
async function keepResults(access, { taskNames, onError }) {
  const keep = async () => {
    const missing = await access.query(WITHOUT_HISTORY, JSON.stringify(taskNames));
    const patterns = missing.map(({ value }) => value.replace(/^./u, "[$&]"));
    if (patterns.length > 0) await access.query(KEEP_HISTORY, JSON.stringify(patterns));
  };
  try {
    if (taskNames.length > 0) await access.persist(keep, true);
  } catch (cause) {
    onError(new Error(`The tasks' results may not be kept. Give them a policy with keep_ms. ${cause}`, { cause }));
  }
}

module.exports = { defineTask, definitionsOf, keepResults, patternOf };
