// Tasks: a topic with its handler, the options of its jobs and the schema of their payloads.
// Responders and subscribers are tasks whose handlers get a message.
"use strict";
const { isAsyncFunction } = require("node:util/types");
const { query } = require("./connection.js");
const { encodeOptions, sqlNameOf } = require("./convert.js");
const { checkHandler, isPromise, Reject } = require("./handler.js");
const { parseJson, toJson } = require("./json.js");
const { RETRY_COLUMNS } = require("./policies.js");
const { events } = require("./received.js");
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
// No connection exists where a task is defined, so the extension cannot check these names yet.
const JOB_OPTIONS = `priority delay_ms deliver_at ttl_ms timing_out key on_duplicate group part_of wait_for on_failure
  recipient recipients msg map additional extra in_answer_to delete_after_processing delete_after_processing_ms
  call_timeout_ms node`.split(/\s+/);
const SUBSCRIBE = `INSERT OR IGNORE INTO msg_subscriptions(name, topic)
  SELECT value ->> 'name', value ->> 'topic' FROM json_each(?) EXCEPT SELECT name, topic FROM msg_subscriptions`;
const SKIP_REASON = "SELECT msg_skip_reason(?, ?, ?) AS reason";
const UNSUBSCRIBE = `DELETE FROM msg_subscriptions
  WHERE (name, topic) IN (SELECT value ->> 'name', value ->> 'topic' FROM json_each(?))`;

/**
 * @typedef {object} Definition
 * @property {import("./index.js").Handler} handler
 * @property {import("./index.js").Duration} [timeoutMs]
 * @property {Record<string, unknown>} options They have their names in SQL.
 * @property {boolean} [answers] It is a responder.
 * @property {readonly string[]} [patterns] It is a subscriber to these.
 * @property {readonly string[]} [formerPatterns] Its earlier code subscribed to these.
 */
/** @type {WeakMap<object, Definition>} */
const definitions = new WeakMap();

/**
 * Returns the output of a schema, or throws an error that names the wrong fields.
 * @param {string} subject
 * @param {Outcome} outcome
 * @param {new (message: string) => Error} ErrorClass
 */
function outputOf(subject, outcome, ErrorClass) {
  const { issues } = outcome;
  if (!issues) return outcome.value;
  const lines = issues.slice(0, MAX_ISSUES).map(({ message, path = [] }) => {
    const field = Array.from(path, (part) => String(typeof part === "object" ? part.key : part)).join(".");
    return field ? `${field}: ${message}` : message;
  });
  const error = new ErrorClass(`The JSON payload of ${subject} does not match its schema: ${lines.join("; ")}`);
  throw Object.assign(error, { code: "MSG_INVALID_PAYLOAD", issues });
}

/**
 * Makes a worker's handler from that of a task. It is async if the task's is.
 * @param {string} subject Names the task in an error.
 * @param {Schema | undefined} schema
 * @param {(data: unknown, job: Job) => unknown} handler
 * @returns {import("./index.js").Handler}
 */
function adapt(subject, schema, handler, isAsync = isAsyncFunction(handler)) {
  /** @param {Job} job */
  const validate = (job) => {
    let value;
    try {
      value = job.value === null ? undefined : job.json();
    } catch (cause) {
      throw new Reject(`The payload of ${subject} is not JSON.`, { cause });
    }
    return schema ? schema["~standard"].validate(value) : { value };
  };
  /** @type {(outcome: Outcome, job: Job) => unknown} */
  const run = (outcome, job) => handler(outputOf(subject, outcome, Reject), job);
  if (isAsync) return async (job) => run(await validate(job), job);
  return (job) => {
    const outcome = validate(job);
    if (!isPromise(outcome)) return run(outcome, job);
    return outcome.then((checked) => Object.assign(() => run(checked, job), { isHandler: true }));
  };
}

/**
 * @param {unknown} name
 * @param {string} where Begins the error, by saying which argument the name is.
 */
function checkName(name, where) {
  if (typeof name === "string" && NAME.test(name) && Buffer.byteLength(name) <= MAX_NAME_BYTES) return;
  throw new TypeError(
    `${where} Give it up to ${MAX_NAME_BYTES} bytes of text that begin with a letter or digit, and have no *, ? or [.`,
  );
}

/**
 * @param {string} subject
 * @param {any} options
 */
function checkSchema(subject, options) {
  const schema = options?.schema;
  if (options?.["~standard"] || (schema !== undefined && typeof schema?.["~standard"]?.validate !== "function")) {
    throw new TypeError(`Give ${subject} its schema as { schema }, and use a Standard Schema such as zod's.`);
  }
}

/**
 * Returns the options that are set, under their names in SQL, and refuses an unknown one.
 * @param {string} subject
 * @param {object} given
 * @param {string[]} known
 * @param {string[]} taken The caller has read these options already.
 */
function readOptions(subject, given, known, taken = []) {
  const unknown = Object.keys(given).find((name) => !known.includes(sqlNameOf(name)));
  if (unknown !== undefined) {
    const names = known.map((name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()));
    const all = [...taken, "schema", "timeoutMs", ...names].join(", ");
    throw new TypeError(`'${unknown}' is not an option of ${subject}. Use ${all}.`);
  }
  const entries = Object.entries(given).filter(([, value]) => value !== undefined);
  return Object.fromEntries(entries.map(([name, value]) => [sqlNameOf(name), value]));
}

/**
 * @param {string} name
 * @param {any} options
 * @param {any} [handler]
 * @returns {import("./index.js").Task<any, any>}
 */
function defineTask(name, options, handler) {
  if (typeof options === "function" && handler === undefined) return defineTask(name, {}, options);
  checkName(name, "The first argument of defineTask() is the task's name.");
  checkHandler(handler);
  const { schema, timeoutMs, ...others } = options ?? {};
  const subject = `task '${name}'`;
  checkSchema(subject, options);
  const checked = readOptions(subject, others, [...RETRY_COLUMNS, ...JOB_OPTIONS]);
  const defaults = Object.fromEntries(Object.entries(checked).filter(([option]) => JOB_OPTIONS.includes(option)));
  /** @type {import("./index.js").Task<any, any>["statement"]} */
  const statement = (data, overrides) => {
    if (typeof data?.prepare === "function") throw new TypeError(`${name}.statement() takes no connection.`);
    const json = data === undefined ? null : toJson(data, `the payload of ${subject}`, schema ? "toJSON" : "plain");
    const outcome = schema?.["~standard"].validate(json === null ? undefined : parseJson(json)) ?? {};
    if (isPromise(outcome)) outcome.then(undefined, () => {}); // Only the worker can wait for this one.
    else outputOf(subject, outcome, TypeError);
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
  definitions.set(task, { handler: adapt(subject, schema, handler), timeoutMs, options: checked });
  return Object.freeze(task);
}

/**
 * Defines a responder or a subscriber.
 * @param {string} name
 * @param {any} options
 * @param {any} handler
 * @param {Pick<Definition, "answers" | "patterns" | "formerPatterns">} role
 */
function defineService(name, options, handler, role) {
  const subject = `${role.answers ? "responder" : "subscriber"} '${name}'`;
  checkHandler(handler);
  checkSchema(subject, options);
  const { schema, timeoutMs, ...others } = options ?? {};
  const checked = role.answers
    ? readOptions(subject, others, [])
    : readOptions(subject, others, RETRY_COLUMNS, ["name", "formerPatterns"]);
  /** @type {(job: Job, more?: object) => unknown} */
  const run = (job, more) => {
    const { id, topic, value, sender, msg, map, additional, extra, timestamp, json } = job;
    const event = role.patterns && events.get(job);
    return handler({ id, topic, value, sender, msg, map, additional, extra, timestamp, json, ...event, ...more }, job);
  };
  const isAsync = isAsyncFunction(handler);
  /** @type {import("./index.js").Handler} */
  let adapted = isAsync ? async (job) => run(job) : (job) => run(job);
  if (schema) adapted = adapt(subject, schema, (data, job) => run(job, { data }), isAsync);
  const service = Object.freeze({ name, handler });
  definitions.set(service, { ...role, handler: adapted, timeoutMs, options: checked });
  return service;
}

/** @type {(topic: string, options: any, handler?: any) => import("./index.js").Service<any>} */
function defineResponder(topic, options, handler) {
  if (typeof options === "function" && handler === undefined) return defineResponder(topic, {}, options);
  checkName(topic, "The first argument of defineResponder() is its topic.");
  return defineService(topic, options, handler, { answers: true });
}

/** @type {(pattern: string | readonly string[], options: any, handler: any) => import("./index.js").Service<any>} */
function defineSubscriber(pattern, options, handler) {
  const patterns = [pattern].flat();
  if (patterns.length === 0 || patterns.some((each) => typeof each !== "string")) {
    throw new TypeError("The first argument of defineSubscriber() must be a topic or pattern, or an array of them.");
  }
  const { name, formerPatterns: former = [], ...others } = { ...options };
  checkName(name, "defineSubscriber() needs the option name, which is the topic of the subscriber's jobs.");
  const formerPatterns = [former].flat();
  if (formerPatterns.some((each) => typeof each !== "string")) {
    throw new TypeError(`formerPatterns of subscriber '${name}' must be a topic or pattern, or an array of them.`);
  }
  return defineService(name, others, handler, { patterns, formerPatterns });
}

/**
 * Checks a task's former patterns, and returns its handler such that it skips the events that match only those.
 * Such an event does not reach the schema either, which describes other events by now.
 * @param {import("./index.js").Connection} db
 * @param {string} name
 * @param {Definition} definition
 * @returns {import("./index.js").Handler}
 */
function skippingFormerEvents(db, name, { handler, patterns = [], formerPatterns = [] }) {
  if (formerPatterns.length === 0) return handler;
  const lists = [JSON.stringify(patterns), JSON.stringify(formerPatterns)];
  /** @param {string | null} topic */
  const skipReason = (topic) => query(db, SKIP_REASON, topic, ...lists)[0].reason;
  try {
    skipReason(null);
  } catch (cause) {
    throw new TypeError(`Subscriber '${name}' cannot have the former patterns ${lists[1]}. ${cause}`, { cause });
  }
  /** @param {Job} job */
  const run = (job) => skipReason(events.get(job)?.topic ?? null) ?? handler(job);
  return isAsyncFunction(handler) ? async (job) => run(job) : run;
}

/**
 * Checks a worker's tasks, and returns the handler and the timeout for each name.
 * @param {readonly any[]} tasks
 */
function definitionsOf(tasks) {
  if (tasks.length === 0 || tasks.length > MAX_TASKS) {
    throw new RangeError(`A worker takes 1 to ${MAX_TASKS} tasks, not ${tasks.length}.`);
  }
  /** @type {Map<string, Definition>} */
  const found = new Map();
  for (const [index, task] of tasks.entries()) {
    const definition = definitions.get(task);
    if (!definition) {
      const makers = "defineTask(), defineResponder() or defineSubscriber()";
      throw new TypeError(`Element ${index} of the worker's tasks does not come from ${makers}.`);
    }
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
 * Stores the patterns of the worker's subscribers, and only then deletes their former ones, so that no event falls
 * between. Any other stored pattern stays, because another deployment may need it.
 * @param {import("./access.js").Access} access
 * @param {import("./run.js").Plan} plan
 */
async function declareSubscriptions(access, { subscriptions = [], formerSubscriptions = [], onError }) {
  if (subscriptions.length === 0) return;
  /** @type {(rows: typeof subscriptions, row: (typeof subscriptions)[0]) => boolean} */
  const includes = (rows, { name, topic }) => rows.some((each) => each.name === name && each.topic === topic);
  const declare = async () => {
    await access.query(SUBSCRIBE, JSON.stringify(subscriptions));
    const stored = await access.query("SELECT name, topic FROM msg_subscriptions");
    const former = formerSubscriptions.filter((row) => includes(stored, row));
    if (former.length > 0) await access.query(UNSUBSCRIBE, JSON.stringify(former));
    return stored.filter((row) => !includes(former, row));
  };
  for (const { name, topic } of (await access.persist(declare, true)) ?? []) {
    const own = subscriptions.filter((each) => each.name === name);
    if (own.length === 0 || own.some((each) => each.topic === topic)) continue;
    const problem = `Subscriber '${name}' still gets the events of '${topic}', which its code does not name.`;
    onError(new Error(`${problem} If it no longer needs them, list that pattern in formerPatterns.`));
  }
}

module.exports = {
  declareSubscriptions,
  defineResponder,
  defineSubscriber,
  defineTask,
  definitionsOf,
  patternOf,
  skippingFormerEvents,
};
