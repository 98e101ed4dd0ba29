// defineTask() and job.completeStatement() of the npm package. It runs as node.test.js does.
"use strict";
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const { afterEach, beforeEach, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const msg = require("sqlite-msg");
const { columnOf, open, openPair } = require("./node_driver.js");

const WEEK_MS = 7 * 86_400_000;
// `other` is a second connection, which sees only what is committed.
let db, other, name, errors;

beforeEach(() => {
  name = randomUUID();
  errors = [];
  [db, other] = openPair(`${name}.db`, "tasks");
});
afterEach(() => [db, other].forEach((connection) => connection.close()));

const column = (sql, ...parameters) => columnOf(other, sql, ...parameters);
const write = (value, connection = db) => void connection.prepare("INSERT INTO done VALUES (?)").run(value);
const written = () => column("SELECT value FROM done");
const jobs = (what, topic = name) => column(`SELECT ${what} FROM msg_jobs WHERE topic = ? ORDER BY value`, topic);
const run = (tasks, options) =>
  new msg.Worker(db, tasks, { idleMs: 0, onError: (e) => errors.push(e), ...options }).run();
const schemaOf = (validate) => ({ "~standard": { version: 1, vendor: "test", validate } });

function assertErrors(...patterns) {
  assert.equal(errors.length, patterns.length, errors.map((error) => error.stack).join("\n"));
  patterns.forEach((pattern, i) => assert.match(String(errors[i]), pattern));
}

/** This schema doubles the number `order.id`. */
function checkOrder(data) {
  if (typeof data?.order?.id === "number") return { value: 2 * data.order.id };
  return { issues: [{ message: "Expected a number", path: ["order", { key: "id" }] }] };
}

test("a schedule for a task sends what the task's enqueue() sends", async () => {
  const seen = [];
  const task = msg.defineTask(name, { priority: 3 }, (data) => void seen.push(data));
  const values = ["text", "7", "[1]", 7, null, undefined, { a: [1] }];
  for (const value of values) {
    msg.schedule(db, name, "@every 1h", task, value, { group: "g" });
    db.prepare("UPDATE msg_schedules SET next_at = next_at - 3600000 WHERE name = ?").run(name);
    const count = seen.length;
    while (seen.length === count && errors.length === 0) await run([task]);
  }
  assertErrors();
  assert.deepEqual(seen, values);
  const [options] = column("SELECT options FROM msg_schedules WHERE name = ?", name);
  assert.deepEqual(JSON.parse(options), { priority: 3, group: "g" });
  const checked = msg.defineTask(name, { schema: schemaOf(checkOrder) }, () => {});
  assert.throws(() => msg.schedule(db, name, "@daily", checked, "text"), { code: "MSG_INVALID_PAYLOAD" });
  msg.unschedule(db, name);
});

test("one worker runs several tasks, each with its own options, and keeps their results", async () => {
  const ship = msg.defineTask(name, { maxAttempts: 5, priority: 3 }, async (data, job) => [data, job.topic]);
  const mail = msg.defineTask(`${name}.(mail)+`, (data) => write(data) ?? new Date(0));
  const values = [{ a: [1] }, "text", "[1]", 7, true, null];
  const ids = values.map((value) => ship.enqueue(db, value, { priority: 4, maxAttempts: undefined }));
  const { sql, parameters } = mail.statement("to");
  const mailId = db.prepare(sql).get(...parameters).id;
  const strangers = [`${name}x`, `x${name}`, `${name}_mail`];
  for (const topic of strangers) msg.enqueue(db, topic, 1);
  assert.deepEqual(new Set(jobs("priority")), new Set([4]));
  assert.deepEqual(jobs("value").sort(), values.map((value) => JSON.stringify(value)).sort());
  assert.equal(await run([ship, mail], { concurrency: 3 }), 7, errors[0]);
  assert.deepEqual(await Promise.all(ids.map((id) => ship.result(db, id))), values.map((value) => [value, name]));
  assert.deepEqual([await mail.result(db, mailId), written()], [new Date(0), ["to"]]);
  assert.deepEqual(strangers.flatMap((topic) => jobs("state || attempts", topic)), Array(3).fill("ready0"));
});

test("any keep_ms overrides the default of seven days", async () => {
  const [first, second] = ["ü", "a"].map((letter) => msg.defineTask(`${letter}${name}`, () => {}));
  const kept = () => [first, second].map((task) => column("SELECT msg_policy(?, 'keep_ms')", task.name)[0]);
  await run([first]);
  assert.deepEqual(kept(), [WEEK_MS, null]);
  db.prepare("INSERT INTO msg_policies(topic, keep_ms) VALUES (?, 5000)").run(`*${name}`);
  await run([first, second]);
  assert.deepEqual(kept(), [5000, 5000]);
});

const RETRY_COLUMNS = "json_array(max_attempts, backoff_ms, backoff_max_ms)";
const ownRow = () => `[${name[0]}]${name.slice(1)}`;
const policyOf = (topic, what = RETRY_COLUMNS) => column(`SELECT ${what} FROM msg_policies WHERE topic = ?`, topic);
const start = (options) => run([msg.defineTask(name, options, () => assert.fail("boom"))]);

test("a task's retry options apply to every sender's jobs, unless a job or the exact row has its own", async () => {
  const options = { maxAttempts: 2, backoffMs: 0 };
  db.prepare("INSERT INTO msg_jobs(topic, value, max_attempts) VALUES (?, '1', NULL), (?, '2', 3)").run(name, name);
  await start(options);
  db.prepare("INSERT INTO msg_policies(topic, max_attempts, backoff_ms) VALUES (?, 4, 'none')").run(name);
  msg.defineTask(name, options, () => {}).enqueue(db, 3);
  await start(options);
  assert.deepEqual(jobs("state || attempts"), ["dead2", "dead3", "dead4"]);
});

test("a worker does not start if it cannot store its retry options", async (t) => {
  const full = open(":memory:");
  t.after(() => full.close());
  msg.load(full, "local");
  full.prepare("INSERT INTO msg_policies(topic) SELECT key || '' FROM json_each(?)").run(JSON.stringify(Array(1000)));
  const workerOf = (options) =>
    new msg.Worker(full, [msg.defineTask(name, options, () => {})], { idleMs: 0, onError: (e) => errors.push(e) });
  assert.equal(await workerOf({}).run(), 0);
  assertErrors(/results may not be kept/);
  await assert.rejects(workerOf({ maxAttempts: 1 }).run(), /maxAttempts and backoff cannot be stored.* at most 1000/);
});

test("a subscriber takes the retry options too", async () => {
  const options = { name, maxAttempts: 1, backoffMs: "1m", backoff_max_ms: "1h" };
  await run([msg.defineSubscriber(`${name}.event`, options, () => {})]);
  assert.deepEqual([policyOf(ownRow()), errors], [["[1,60000,3600000]"], []]);
});

test("a starting worker clears the options that its code no longer sets, and keeps an operator's columns", async () => {
  await start({ maxAttempts: 2, backoffMs: "1m" });
  db.prepare("UPDATE msg_policies SET max_claimed = 3 WHERE topic = ?").run(ownRow());
  await start({ backoffMaxMs: "1h" });
  assert.deepEqual(policyOf(ownRow()), ["[null,null,3600000]"]);
  await start({});
  assert.deepEqual(policyOf(ownRow(), "json_array(backoff_max_ms, max_claimed, keep_ms)"), [`[null,3,${WEEK_MS}]`]);
  db.prepare("REPLACE INTO msg_policies(topic, max_attempts) VALUES (?, 5)").run(ownRow());
  db.prepare("INSERT INTO msg_policies(topic, keep_ms) VALUES (?, 5000)").run(name);
  await start({});
  assert.deepEqual([policyOf(ownRow()), errors], [[], []]);
});

test("a worker takes more tasks than a pattern can name, and no other topic", async () => {
  const tasks = Array.from({ length: 40 }, (_, i) => msg.defineTask(`${name}.${i}`, async () => {}));
  msg.enqueue(db, `${name}.40`, 1);
  for (const task of [tasks[0], tasks[39]]) task.enqueue(db);
  assert.deepEqual([await run(tasks), errors, jobs("state || attempts", `${name}.40`)], [2, [], ["ready0"]]);
});

for (const [kind, handlerOf] of Object.entries({
  synchronous: (action) => action,
  async: (action) => async (data) => () => action(data),
  "promise-returning": (action) => (data) => sleep(1).then(() => () => action(data)),
})) {
  for (const isAsync of [false, true]) {
    test(`${isAsync ? "an async" : "a"} schema transforms once, and refuses a wrong payload: ${kind}`, async () => {
      const schema = schemaOf(isAsync ? async (data) => checkOrder(data) : checkOrder);
      const task = msg.defineTask(name, { schema, timeoutMs: "1h" }, handlerOf((data) => write(data)));
      task.enqueue(db, { order: { id: 4 } });
      assert.deepEqual(jobs("value"), ['{"order":{"id":4}}']);
      const wrong = { order: { id: { toJSON: () => "4" } } };
      if (isAsync) task.enqueue(db, wrong);
      else {
        assert.throws(() => task.enqueue(db, wrong), { name: "TypeError", code: "MSG_INVALID_PAYLOAD" });
        assert.throws(() => task.statement(wrong), /order\.id: Expected a number/);
        msg.enqueue(db, name, JSON.stringify(wrong));
      }
      msg.enqueue(db, name, "no JSON");
      assert.deepEqual([await run([task]), written()], [1, [8]]);
      assert.deepEqual(jobs("state || attempts"), ["dead1", "dead1"]);
      assert.match(jobs("reason").join("\n"), /is not JSON.*\n.*order\.id: Expected a number/);
    });
  }
}

test("only a task with a schema takes a value that has toJSON()", async () => {
  const [due, schema] = [new Date(0), schemaOf((data) => ({ value: new Date(data.due) }))];
  assert.throws(() => msg.defineTask(name, () => {}).enqueue(db, { due }), /'due' .* of type Date/);
  const task = msg.defineTask(name, { schema }, async (data) => data);
  assert.throws(() => task.enqueue(db, { due, order: new (class Order {})() }), /'order' .* of type Order/);
  const id = task.enqueue(db, { due });
  await run([task]);
  assert.deepEqual(await task.result(db, id), due);
});

test("a missing payload stays undefined, so that a schema can give its default", async () => {
  const schema = schemaOf((value = "default") => ({ value }));
  const task = msg.defineTask(name, { schema }, async (data) => [data]);
  const ids = [task.enqueue(db), task.enqueue(db, null)];
  await run([task]);
  assert.deepEqual(await Promise.all(ids.map((id) => task.result(db, id))), [["default"], [null]]);
});

test("a task's timeout replaces the worker's", async () => {
  const handler = async (_, { signal }) => signal.aborted || once(signal, "abort");
  const tasks = [msg.defineTask(name, { timeoutMs: 20 }, handler), msg.defineTask(`${name}2`, handler)];
  for (const task of tasks) task.enqueue(db, null, { maxAttempts: 1 });
  await run(tasks, { timeoutMs: 30 });
  assertErrors(/timeout of 20 ms/, /timeout of 30 ms/);
});

test("a wrong definition, payload or worker is refused", () => {
  const [handler, task] = [() => {}, msg.defineTask(name, () => {})];
  for (const wrong of ["", "a*", "/a/", "ü".repeat(128), "a\0", db]) {
    assert.throws(() => msg.defineTask(wrong, handler), /the task's name/);
  }
  assert.throws(() => msg.defineTask(name, {}), /must be a function/);
  assert.throws(() => msg.defineTask(name, { schema: {} }, handler), /Standard Schema/);
  assert.throws(() => msg.defineTask(name, schemaOf(checkOrder), handler), /as \{ schema \}/);
  assert.throws(() => msg.defineTask(name, { attempts: 3 }, handler), /'attempts' is not an option .* maxAttempts/);
  assert.throws(() => msg.defineResponder(name, { maxAttempts: 3 }, handler), /not an option/);
  for (const options of [{ maxAttempts: 0 }, { backoffMs: "soon" }, { backoffMs: "1h", backoffMaxMs: "1m" }]) {
    assert.throws(() => start(options), RegExp(`${Object.keys(options).at(-1)} of task`));
  }
  assert.throws(() => task.enqueue({ id: 1 }), /first argument must be a connection/);
  assert.throws(() => task.statement(db), /takes no connection/);
  for (const value of [handler, { a: new Map() }, NaN]) assert.throws(() => task.enqueue(db, value), /JSON cannot hold/);
  assert.throws(() => run([]), /1 to 1000 tasks/);
  assert.throws(() => run([task, handler]), /Element 1/);
  assert.throws(() => run([task, task]), /two tasks/);
  assert.throws(() => run([task], { batch: 0 }), /batch/);
  assert.throws(() => run([msg.defineTask(name, { timeoutMs: "soon" }, handler)]), /timeoutMs of task/);
  assert.throws(() => new msg.Worker(db, task), /an array of tasks/);
  assert.deepEqual(jobs("id"), []);
});

test("a task takes the same options of a job as the extension", () => {
  const handler = () => {};
  const isKnown = (call) => {
    try {
      call();
    } catch (error) {
      return !/not an option|unknown option|not for msg_enqueue/.test(error.message);
    }
    return true;
  };
  for (const option of column("SELECT name FROM msg_help WHERE kind = 'option' AND internal IN (0, 1)")) {
    if (["id", "exclusive", "timeout_ms"].includes(option)) continue;
    const ofSend = isKnown(() => msg.enqueue(db, name, 1, { [option]: [] }));
    assert.equal(isKnown(() => msg.defineTask(name, { [option]: [] }, handler)), ofSend, option);
  }
});

/** Does what an async ORM does: it writes a row and completes the job in one transaction. */
async function transaction(connection, job, { end = "COMMIT", result = 7 } = {}) {
  connection.exec("BEGIN IMMEDIATE");
  try {
    write(job.attempts, connection);
    const { sql, parameters } = job.completeStatement(result);
    connection.prepare(sql).run(...parameters);
    await sleep(20);
    connection.exec(end);
  } catch (error) {
    connection.exec("ROLLBACK");
    throw error;
  }
}

async function runOne(handler, options) {
  const task = msg.defineTask(name, { maxAttempts: 1, ...options }, handler);
  const id = task.enqueue(db);
  const count = await run([task]);
  const { state, result } = msg.status(other, id);
  assert.equal(count, +(state === "done"));
  return [state, result, written()];
}

for (const [kind, connectionOf] of Object.entries({ "the worker's": () => db, another: () => other })) {
  test(`a handler completes its job on ${kind} connection`, async () => {
    const handler = async (_, job) => {
      await job.step("first", () => {});
      await transaction(connectionOf(), job, { result: { a: 1 } });
      assert.equal(job.signal.aborted, false);
    };
    assert.deepEqual([await runOne(handler), errors], [["done", { a: 1 }, [1]], []]);
  });

  test(`the worker waits for a transaction that is not awaited on ${kind} connection`, async () => {
    assert.deepEqual(await runOne(async (_, job) => void transaction(connectionOf(), job)), ["done", 7, [1]]);
  });
}

test("a job whose completion was rolled back or never ran fails", async () => {
  assert.deepEqual(await runOne(async (_, job) => transaction(db, job, { end: "ROLLBACK" })), ["dead", null, []]);
  assert.deepEqual(await runOne((_, job) => write("lost") ?? void job.completeStatement()), ["dead", null, []]);
  assert.deepEqual(await runOne(async (_, job) => job.completeStatement() && (() => write(1))), ["dead", null, []]);
  assertErrors(...Array(3).fill(/no transaction with that statement has committed/));
});

test("a completion that has missed its transaction is not retried, but an error of the commit is", async () => {
  const afterCommit = async (_, job) => {
    write("outside");
    const { sql, parameters } = job.completeStatement();
    try {
      db.prepare(sql).run(...parameters);
    } catch (cause) {
      throw new Error("The query failed.", { cause });
    }
  };
  const neverRun = async (_, job) => write("never run") ?? void job.completeStatement();
  const failedCommit = async (_, job) => transaction(db, job, { end: job.attempts === 1 ? "NO COMMIT" : "COMMIT" });
  const states = [];
  for (const handler of [afterCommit, neverRun, (_, job) => void job.completeStatement(), failedCommit]) {
    states.push((await runOne(handler, { maxAttempts: 2, backoffMs: 0 }))[0]);
  }
  assert.deepEqual([states, jobs("attempts")], [["dead", "dead", "dead", "done"], [1, 1, 1]]);
  assert.deepEqual(written(), ["outside", "never run", 2]);
});

test("a handler completes its job after the timeout, unless it has seen its signal", async () => {
  const late = async (_, job) => sleep(50).then(() => transaction(db, job));
  assert.deepEqual(await runOne(late, { timeoutMs: 10 }), ["done", 7, [1]]);
  assert.deepEqual(await runOne(async (_, job) => job.signal && late(_, job), { timeoutMs: 10 }), ["dead", null, [1]]);
});

test("a completion whose result cannot be stored still commits", async () => {
  const [state, result, rows] = await runOne(async (_, job) => transaction(db, job, { result: new Map() }));
  assert.deepEqual([state, rows, errors.map(({ code }) => code)], ["done", [1], ["MSG_RESULT_LOST"]]);
  assert.match(result.$error, /of type Map/);
});

test("result() does not take a completion that has not committed", async () => {
  let seen;
  const handler = async (_, job) => {
    const { sql, parameters } = job.completeStatement("paid");
    db.exec("BEGIN IMMEDIATE");
    db.prepare(sql).run(...parameters);
    seen = await msg.result(db, job.id, 0).catch((error) => error.code);
    db.exec("ROLLBACK");
  };
  assert.deepEqual([await runOne(handler), seen], [["dead", null, []], "MSG_TIMEOUT"]);
});

test("a transaction can be repeated after its rollback", async () => {
  const handler = async (_, job) => {
    await transaction(db, job, { end: "ROLLBACK" });
    await transaction(db, job);
  };
  assert.deepEqual([await runOne(handler), errors], [["done", 7, [1]], []]);
});

test("a synchronous handler and a commit callback can complete their job", async () => {
  const complete = (job) => {
    const { sql, parameters } = job.completeStatement(7);
    write(db.prepare(sql).run(...parameters).changes);
  };
  assert.deepEqual(await runOne((_, job) => complete(job)), ["done", 7, [1]]);
  assert.deepEqual([await runOne(async () => complete), errors], [["done", 7, [1, 1]], []]);
});

test("a completed job stays done, whatever its handler does next", async () => {
  const endings = [
    [() => assert.fail("late"), /is done, but its handler has failed/],
    [() => () => write("lost"), /commit callback has not run/],
    [(job) => job.step("late", () => write("lost")), /is done, but its handler has failed/],
    [(job) => transaction(db, job), /is done, but its handler has failed/],
    [() => new Promise(() => {}), /is done, but its handler has failed/, { timeoutMs: "2s" }],
  ];
  for (const [i, [ending, , options]] of endings.entries()) {
    const outcome = await runOne(async (_, job) => transaction(db, job).then(() => ending(job)), options);
    assert.deepEqual(outcome, ["done", 7, Array(i + 1).fill(1)]);
  }
  assertErrors(...endings.map(([, pattern]) => pattern));
});

test("a return value after a completion is reported unless the statement has a result", async () => {
  const handler = async (_, job) => {
    const { sql, parameters } = job.completeStatement();
    db.exec("BEGIN IMMEDIATE");
    db.prepare(sql).run(...parameters);
    db.exec("COMMIT");
    return 7;
  };
  assert.deepEqual([await runOne(handler), errors.map(({ code }) => code)], [["done", null, []], ["MSG_RESULT_LOST"]]);
});

test("a completion is refused outside a transaction, in a step, and after a cancellation", async () => {
  const outside = async (_, job) => {
    const { sql, parameters } = job.completeStatement();
    db.prepare(sql).run(...parameters);
  };
  assert.deepEqual(await runOne(outside), ["dead", null, []]);
  assert.deepEqual(await runOne(async (_, job) => job.step("a", async () => transaction(db, job))), ["dead", null, []]);
  const catching = (_, job) => job.step("b", () => write("lost") ?? assert.throws(() => job.completeStatement()));
  assert.deepEqual(await runOne(catching), ["dead", null, []]);
  const cancelled = async (_, job) => msg.cancel(other, job.id) && transaction(db, job);
  assert.deepEqual(await runOne(cancelled), ["cancelled", null, []]);
  assertErrors(/msg: MISUSE/, /during step 'a'/, /during step 'b'/, /msg: LOCKED|was cancelled/);
});
