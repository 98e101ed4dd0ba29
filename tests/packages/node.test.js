// The npm package. The arguments are the target under test and a different one.
"use strict";
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { afterEach, beforeEach, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const Database = require("better-sqlite3");
const msg = require("sqlite-msg");

const [target, otherTarget] = process.argv.slice(2);
const PATIENCE_MS = 120_000;
let db, topic, errors;

beforeEach(() => {
  topic = randomUUID();
  errors = [];
  db = new Database(`${topic}.db`);
  db.exec("PRAGMA journal_mode = wal; CREATE TABLE done(value)");
  msg.load(db, target, { queue: "other" });
});
afterEach(() => db.close());

const column = (sql, ...parameters) => db.prepare(sql).pluck().all(parameters);
const record = (job) => db.prepare("INSERT INTO done VALUES (?)").run(job.value);
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const worker = (handler, options) =>
  new msg.Worker(db, topic, handler, { idleMs: 0, onError: (e) => errors.push(e), ...options });

function assertState(done, left) {
  assert.deepEqual(column("SELECT value FROM done"), done, errors[0]);
  assert.deepEqual(column("SELECT state FROM msg_jobs WHERE topic = ?", topic), left);
}

test("values keep their type", async () => {
  const values = [null, 7, 2n ** 62n + 1n, 0.1, "it's ü", Buffer.from([0, 255])];
  msg.enqueueMany(db, topic, [...values, { a: [1, null] }]);
  const types = column("SELECT typeof(value) FROM msg_jobs WHERE topic = ? AND value = 7", topic);
  assert.deepEqual(types, ["integer"]);
  const jobs = [];
  assert.equal(await worker((job) => jobs.push(job)).run(), 7);
  assert.deepEqual(jobs.pop().json(), { a: [1, null] });
  assert.deepEqual(jobs.map((job) => job.value), values);
});

test("schedules and replacements", async () => {
  msg.enqueueMany(db, topic, [1, 2], { key: "k", onDuplicate: "replace" });
  msg.schedule(db, "s", "@every 1h", topic, { a: 1 }, { priority: 1 });
  db.exec("UPDATE msg_schedules SET next_at = next_at - 3600000");
  await worker(record).run();
  assertState(['{"a":1}', 2], []);
  assert.deepEqual([msg.unschedule(db, "s"), msg.unschedule(db, "s")], [true, false]);
});

test("waiting for a lock leaves the event loop free", async () => {
  const other = new Database(`${topic}.db`);
  msg.load(other, target, { queue: "other" });
  assert.equal(await msg.lock(db, topic, PATIENCE_MS), 1);
  assert.equal(await msg.lock(other, topic, PATIENCE_MS), null);
  const waiting = msg.lock(other, topic, PATIENCE_MS, PATIENCE_MS);
  assert.equal(msg.unlock(db, topic), true);
  assert.equal(await waiting, 2);
  other.close();
});

test("options are converted, and bad input sends nothing", () => {
  msg.enqueue(db, topic, 1, { delayMs: PATIENCE_MS, key: 7n });
  msg.enqueue(db, topic, 2, { deliver_at: new Date(Date.now() + PATIENCE_MS) });
  assert.throws(() => msg.enqueue(db, topic, 3, { dealyMs: 5 }), /did you mean 'delay_ms'/);
  assert.throws(() => msg.enqueue(db, topic, 4, { deliverAt: new Date("never") }), /finite/);
  assert.throws(() => msg.enqueueMany(db, topic, [5, undefined]), /undefined/);
  assert.throws(() => msg.enqueueMany(db, topic, "abc"), /array of values/);
  for (const value of [new Map([[1, 2]]), Promise.resolve(1), new ArrayBuffer(1), new Error("x")]) {
    assert.throws(() => msg.enqueue(db, topic, value), new RegExp(value.constructor.name));
  }
  assertState([], ["delayed", "delayed"]);
  const id = msg.send(db, topic, 6);
  assert.deepEqual(column("SELECT exclusive FROM msg_messages WHERE id = ?", id), [0]);
});

function recordUnlessBad(job) {
  record(job);
  if (job.value === "bad") throw new Error("out of milk");
}
for (const [kind, handler] of Object.entries({
  synchronous: recordUnlessBad,
  async: async (job) => () => recordUnlessBad(job),
  "promise-returning": (job) => sleep(1).then(() => () => recordUnlessBad(job)),
})) {
  test(`a failure undoes the writes and delays the job: ${kind} handler`, async () => {
    db.prepare("INSERT INTO msg_policies(topic, backoff_ms) VALUES (?, '1h')").run(topic);
    msg.enqueueMany(db, topic, ["bad", "good"]);
    assert.equal(await worker(handler).run(), 1);
    assert.deepEqual(errors.map((error) => error.message), ["out of milk"]);
    assertState(["good"], ["delayed"]);
    assert.deepEqual(column("SELECT reason FROM msg_jobs WHERE topic = ?", topic), ["Error: out of milk"]);
  });
}

test("the lease is renewed while the event loop is blocked", async () => {
  msg.enqueue(db, topic, 1);
  const handler = async (job) => {
    const until = () => column("SELECT until FROM msg_locks WHERE id = ?", job.id)[0];
    const first = until();
    while (until() === first && Date.now() < first) block(50);
    assert.ok(until() > first);
  };
  assert.equal(await worker(handler, { leaseMs: 4000 }).run(), 1, errors[0]);
});

test("a handler may hold the write lock beyond the lease", async () => {
  msg.enqueue(db, topic, 1);
  await worker((job) => record(job) && block(1500), { leaseMs: 1000 }).run();
  assertState([1], []);
});

test("a job that another worker took is rolled back", async () => {
  msg.enqueue(db, topic, 1);
  await worker(async (job) => {
    db.prepare("DELETE FROM msg_locks WHERE id = ?").run(job.id);
    column("SELECT id FROM msg_claim(?, 1, ?)", topic, PATIENCE_MS);
    return () => record(job);
  }).run();
  assert.match(errors[0].code, /SQLITE_CONSTRAINT/);
  assertState([], ["claimed"]);
});

test("a job that its handler released is not acknowledged", async () => {
  db.prepare("INSERT INTO msg_policies(topic, backoff_ms) VALUES (?, '1h')").run(topic);
  msg.enqueue(db, topic, 1);
  const handler = (job) => record(job) && column("SELECT msg_release(?, ?)", job.id, job.token);
  assert.equal(await worker(handler, { leaseMs: PATIENCE_MS }).run(), 0);
  assertState([], ["delayed"]);
});

test("a signal lets the current job finish", async () => {
  const signals = ["SIGINT", "SIGTERM"];
  msg.enqueueMany(db, topic, [...signals, "left"]);
  for (const signal of signals) {
    assert.equal(await worker((job) => process.kill(process.pid, signal) && record(job)).run(), 1);
    assert.equal(process.listenerCount(signal), 0);
  }
  assertState(signals, ["ready"]);
});

test("requests and their worker share one event loop", async () => {
  const responder = worker((job) => msg.reply(db, job.id, job.value * 2), { idleMs: undefined });
  const running = responder.run();
  const numbers = [...Array(18).keys()]; // These are more requests than the pool has threads.
  const ask = (n) => msg.request(db, topic, n, PATIENCE_MS, { exclusive: true });
  const answers = await Promise.all(numbers.map(ask)).finally(() => responder.stop());
  assert.deepEqual(answers, numbers.map((n) => n * 2));
  assert.equal(await running, numbers.length);
  await assert.rejects(msg.request(db, topic, 1, 10), { code: "MSG_TIMEOUT" });

  // The idle threads must not carry a request to the previous queue.
  msg.load(db, target, { queue: "msg" });
  await assert.rejects(msg.request(db, topic, "moved", 10, { ttlMs: PATIENCE_MS }), /no answer/);
  assert.deepEqual(column("SELECT value FROM msg_messages WHERE topic = ?", topic), ["moved"]);
});

test("a snooze costs no attempt", async () => {
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  assert.equal(await worker(() => Promise.reject(new msg.Snooze("1h"))).run(), 0);
  assert.deepEqual(errors, []);
  assertState([], ["delayed"]);
});

test("a snooze of 0 ms lets the other jobs run", async () => {
  msg.enqueueMany(db, topic, [1, 2], { deliverAt: 1 });
  const seen = [];
  const handler = (job) => {
    if (seen.push(job.value) === 1) throw new msg.Snooze(0);
  };
  assert.equal(await worker(handler).run(), 2);
  assert.deepEqual(seen, [1, 2, 1]);
});

test("an exit during a job releases it", () => {
  msg.enqueue(db, topic, 1);
  for (const handler of [
    "() => { db.exec('INSERT INTO done VALUES (1)'); process.exit(); }",
    "async () => process.exit()",
  ]) {
    const program = `const [target, topic] = process.argv.slice(1), msg = require("sqlite-msg");
      const db = new (require("better-sqlite3"))(topic + ".db");
      msg.load(db, target, { queue: "other" });
      new msg.Worker(db, topic, ${handler}, { leaseMs: 3600000, idleMs: 0 }).run();`;
    execFileSync(process.execPath, ["-e", program, target, topic]);
    assertState([], ["ready"]);
  }
  assert.deepEqual(column("SELECT attempts FROM msg_jobs WHERE topic = ?", topic), [2]);
});

test("handlers in SQL and later answers", async () => {
  const [first, second] = [1, 2].map((value) => msg.enqueue(db, topic, value));
  const waiting = msg.answers(db, second, PATIENCE_MS);
  assert.equal(msg.work(db, topic, "INSERT INTO done VALUES (:value)", { max: 1 }), 1);
  assert.equal(msg.serve(db, topic, "SELECT :value * 2"), 1);
  assert.deepEqual([await msg.answers(db, first), await waiting], [[], [4]]);
  assertState([1], []);
});

test("a database in memory", async () => {
  db.close();
  db = new Database(":memory:");
  msg.load(db, target);
  msg.enqueue(db, topic, 1);
  assert.equal(await worker(() => {}).run(), 1);
});

function openUri(name, parameters) {
  db.close();
  db = new Database(`file:${name}.db?${parameters}`);
  db.exec("CREATE TABLE done(value)");
  msg.load(db, target);
}

test("a file without shared locks gets no second connection", async () => {
  for (const [reason, parameters, mode] of [["nolock", "nolock=1", "normal"], ["exclusive", "", "exclusive"]]) {
    openUri(topic + reason, parameters);
    db.pragma(`locking_mode = ${mode}`);
    msg.enqueue(db, topic, 1);
    assert.equal(await worker(record).run(), 1);
    assertState([1], []);
    await assert.rejects(msg.request(db, "nobody", 1, 1), RegExp(target === "local" ? reason : "no answer"));
  }
});

test("the second connection uses the same VFS", async () => {
  openUri(`${topic}-dotfile`, "vfs=unix-dotfile");
  msg.enqueue(db, topic, 1);
  const ordinary = new Database(`${topic}-dotfile.db`);
  ordinary.exec("BEGIN EXCLUSIVE"); // This blocks only connections with the default VFS.
  const blocked = worker(record, { onError: () => blocked.stop() });
  assert.equal(await blocked.run(), 1);
  ordinary.close();
});

test("misuse is refused before a claim", async () => {
  assert.throws(() => worker(record, { lease: 5 }), /leaseMs/);
  assert.throws(() => worker(record, { idleMs: -1 }), /idleMs/);
  assert.throws(() => worker(function* () {}), /generator/);
  db.exec("BEGIN");
  await assert.rejects(worker(record).run(), /Commit first/);
  db.exec("COMMIT");
  column("SELECT msg_open(?)", otherTarget);
  await assert.rejects(worker(record).run(), /instead of msg_open/);
});
