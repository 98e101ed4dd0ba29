// The npm package. $MSG_TEST_TARGET is the target under test. node_driver.js chooses the driver.
"use strict";
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const fs = require("node:fs");
const path = require("node:path");
const { afterEach, beforeEach, test: anyTest } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const { format } = require("node:util");
const vm = require("node:vm");
const msg = require("sqlite-msg");
const driver = require("./node_driver.js");

const { LEASE_MS, PATIENCE_MS, block, blockUntil, codeOf, columnOf, open, skip, until } = driver;
const { test, storeTest } = driver.declarers(anyTest);
const target = process.env.MSG_TEST_TARGET;
let db, topic, errors;

beforeEach(() => {
  topic = randomUUID();
  errors = [];
  db = open(`${topic}.db`);
  db.exec("PRAGMA journal_mode = wal; CREATE TABLE done(value)");
  msg.load(db, target, { queue: "other" });
});
afterEach(() => db.close());

const column = (sql, ...parameters) => columnOf(db, sql, ...parameters);
const record = (job) => db.prepare("INSERT INTO done VALUES (?)").run(job.value);
const worker = (handler, options) =>
  new msg.Worker(db, topic, handler, { idleMs: 0, onError: (e) => errors.push(e), ...options });

const jobs = (what) => column(`SELECT ${what} FROM msg_jobs WHERE topic = ? ORDER BY value`, topic);
const aborted = ({ signal }) => (signal.aborted ? undefined : once(signal, "abort"));

const leaseEnd = (job) => column("SELECT until FROM msg_locks WHERE id = ?", job.id)[0];

function policy(row, name = topic) {
  const sql = `INSERT INTO msg_policies(topic, ${Object.keys(row)})
    VALUES (?, ${Object.keys(row).map(() => "?")})`;
  db.prepare(sql).run(name, ...Object.values(row));
}

function connect(t, options) {
  const other = open(`${topic}.db`, options);
  t.after(() => other.close());
  msg.load(other, target, { queue: "other" });
  return other;
}

function assertState(done, left) {
  assert.deepEqual(column("SELECT value FROM done"), done, errors[0]);
  assert.deepEqual(column("SELECT state FROM msg_jobs WHERE topic = ?", topic), left);
}

test("values keep their type", async () => {
  const values = [null, 7, 2n ** 62n + 1n, 0.1, "it's ü", Buffer.from([0, 255]), "", Buffer.alloc(0), 1e300];
  msg.enqueueMany(db, topic, [...values, { a: [1, null] }]);
  const types = column("SELECT typeof(value) FROM msg_jobs WHERE topic = ? AND value = 7", topic);
  assert.deepEqual(types, ["integer"]);
  const seen = [];
  assert.equal(await worker((job) => seen.push(job)).run(), 10);
  assert.deepEqual(seen.pop().json(), { a: [1, null] });
  assert.deepEqual(seen.map((job) => job.value), values);
});

test("a subclass with its own options works, and gets a second connection", async (t) => {
  class Shop extends driver.Database {
    constructor() {
      super(`${topic}.db`, driver.unusualOptions);
    }
  }
  const shop = new Shop();
  t.after(() => shop.close());
  shop.defaultSafeIntegers?.();
  msg.load(shop, target, { queue: "other" });
  msg.enqueueMany(shop, topic, [7, new Uint8Array(0), new Uint8Array([1, 2, 3]).subarray(1)]);
  const seen = [];
  assert.equal(await new msg.Worker(shop, topic, (job) => seen.push(job.value), { idleMs: 0 }).run(), 3);
  assert.deepEqual(seen, [7, Buffer.alloc(0), Buffer.from([2, 3])]);
});

test("jobs commit and roll back with the application's transaction", () => {
  for (const end of ["ROLLBACK", "COMMIT"]) {
    db.exec("BEGIN");
    record({ value: end });
    msg.enqueue(db, topic, `${end} 1`);
    assert.throws(() => msg.enqueueMany(db, topic, ["refused", 2n ** 70n]), /too (big|large)|out of range/);
    msg.enqueueMany(db, topic, [`${end} 2`]);
    db.exec(end);
  }
  assert.deepEqual([column("SELECT value FROM done"), jobs("value")], [["COMMIT"], ["COMMIT 1", "COMMIT 2"]]);
});

test("a connection has a busy timeout, and keeps its own", () => {
  assert.deepEqual(column("PRAGMA busy_timeout"), [5000]);
  db.close();
  db = open(":memory:");
  db.exec("PRAGMA busy_timeout = 70");
  msg.load(db);
  assert.deepEqual(column("PRAGMA busy_timeout"), [70]);
});

test("closing a connection ends its transaction", () => {
  const other = open(`${topic}.db`);
  msg.load(other, target, { queue: "other" });
  other.exec("BEGIN; INSERT INTO done VALUES (1)");
  msg.enqueue(other, topic, 1);
  other.close();
  assert.throws(() => msg.enqueue(other, topic, 1), /not open|closed/);
  record({ value: 2 });
  assertState([2], []);
});

test("an object that is no connection is refused, and so is one in place of a name", async () => {
  const refusal = { name: "TypeError", message: /better-sqlite3, node:sqlite or bun:sqlite.*enqueueStatement\(\)/ };
  for (const other of [undefined, "shop.db", { prepare() {}, exec() {}, loadExtension() {} }]) {
    assert.throws(() => msg.load(other), refusal);
    assert.throws(() => msg.enqueue(other, topic, 1), refusal);
    await assert.rejects(new msg.Worker(other, topic, record).run(), refusal);
  }
  assert.throws(() => msg.enqueue(db, {}, topic), TypeError);
});

storeTest("a job has its message's map", async () => {
  const maps = ['{"traceParent":"00-ü","n":[1,null]}', '{"__proto__":{"polluted":1},"then":1,"toJSON":1}', "{}"];
  for (const map of maps) msg.enqueue(db, topic, 1, { map: JSON.parse(map) });
  msg.enqueue(db, topic, 1);
  if (target === "local") {
    for (const odd of ["{", "null", "[1]", "7", Buffer.from([255])]) {
      db.prepare("UPDATE msg_store_message SET map = ? WHERE id = ?").run(odd, msg.enqueue(db, topic, 1));
    }
  }
  const seen = [];
  await worker((job) => void seen.push(job.map)).run();
  const empty = Array(target === "local" ? 6 : 1).fill({});
  assert.deepEqual(seen, [...maps.map((map) => JSON.parse(map)), ...empty]);
  assert.equal(seen[1].polluted, undefined);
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
  const other = open(`${topic}.db`);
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
    const first = leaseEnd(job);
    skip(LEASE_MS / 2);
    blockUntil(() => leaseEnd(job) !== first);
    assert.ok(leaseEnd(job) > first);
  };
  assert.equal(await worker(handler, { leaseMs: LEASE_MS }).run(), 1, errors[0]);
});

storeTest("a handler may hold the write lock beyond the lease", async (t) => {
  msg.enqueue(db, topic, 1);
  const handler = (job) => {
    record(job);
    for (let i = 0; i < 2; i++) {
      const first = leaseEnd(job);
      driver.advance(t, 0.6 * LEASE_MS);
      if (target !== "local") blockUntil(() => leaseEnd(job) > first); // The lock does not prevent these renewals.
    }
  };
  await worker(handler, { leaseMs: LEASE_MS }).run();
  assertState([1], []);
});

test("a job that another worker took is rolled back", async () => {
  msg.enqueue(db, topic, 1);
  await worker(async (job) => {
    db.prepare("DELETE FROM msg_locks WHERE id = ?").run(job.id);
    column("SELECT id FROM msg_claim(?, 1, ?)", topic, PATIENCE_MS);
    return () => record(job);
  }).run();
  assert.match(codeOf(errors[0]), /SQLITE_CONSTRAINT/);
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

test("calls and a worker that replies share one event loop", async () => {
  const responder = worker((job) => msg.reply(db, job.id, job.value * 2), { idleMs: undefined });
  const running = responder.run();
  const calls = [1, 2, 3].map((n) => msg.call(db, topic, n, PATIENCE_MS));
  const answers = await Promise.all(calls).finally(() => responder.stop());
  assert.deepEqual([answers.map(({ value }) => value), await running], [[2, 4, 6], 3]);
});

test("result() shares a few threads, which follow the connection to another queue", async () => {
  openUri(`${topic}-journal`, ""); // A local file in WAL mode would need no thread.
  policy({ keep_ms: "1h" });
  const numbers = [...Array(18).keys()]; // These are more jobs than the pool has threads.
  const ids = numbers.map((n) => msg.enqueue(db, topic, n));
  await worker((job) => job.value).run();
  assert.deepEqual(await Promise.all(ids.map((id) => msg.result(db, id))), numbers);

  msg.load(db, target, { queue: "other" });
  await assert.rejects(msg.result(db, ids[0]), /is unknown/);
});

test("a snooze costs no attempt", async () => {
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  assert.equal(await worker(() => Promise.reject(new msg.Snooze("1h"))).run(), 0);
  assert.deepEqual(errors, []);
  assertState([], ["delayed"]);
});

test("a snooze beyond the job's lifetime is reported", async () => {
  for (const ttlMs of ["10m", "1d"]) msg.enqueue(db, topic, ttlMs, { ttlMs });
  await worker(() => Promise.reject(new msg.Snooze("1h"))).run();
  assert.deepEqual(jobs("state"), ["dead", "delayed"]);
  assert.match(errors.join("\n"), /^Error: The job is a dead letter, because it was postponed beyond its lifetime.*$/);
});

test("a Date may be more than ten years away", () => {
  msg.enqueue(db, topic, 1, { delayMs: new Date(Date.now() + 9000 * 86_400_000) });
  assert.deepEqual(jobs("round((deliver_at - timestamp) / 864e5)"), [9000]);
});

test("a timestamp is not taken for a duration", async () => {
  const id = msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  assert.throws(() => msg.enqueue(db, topic, 2, { delayMs: Date.now() }), /more than ten years/);
  await assert.rejects(msg.result(db, id, Date.now()), /more than ten years/);
  await worker(() => Promise.reject(new msg.Snooze(Date.now()))).run();
  assert.match(jobs("state || ' ' || reason").join(), /^dead RangeError: .* more than ten years/);
});

test("the default log has the texts of an error and its causes, but no other property", async (t) => {
  const log = t.mock.method(console, "error", () => {});
  const failure = (text, options) => Object.assign(new Error(text, options), { auth: "secret" });
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  await worker(() => Promise.reject(failure("outer", { cause: failure("inner") })), { onError: undefined }).run();
  const text = format(...log.mock.calls[0].arguments);
  assert.match(text, /\(attempt 1\) met an error: Error: outer\n +at [^]*\nCaused by: Error: inner\n/);
  assert.doesNotMatch(text, /secret/);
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

function runProgram(source) {
  const program = `const [target, topic] = process.argv.slice(-2), msg = require("sqlite-msg");
    const db = require("./node_driver.js").open(topic + ".db");
    msg.load(db, target, { queue: "other" });
    const record = (job) => db.prepare("INSERT INTO done VALUES (?)").run(job.value);
    ${source}`;
  return execFileSync(process.execPath, ["-e", program, target, topic], { encoding: "utf8" });
}

test("an exit during a job fails that job alone", () => {
  policy({ backoff_ms: "1h" });
  const run = (handler, batch) =>
    runProgram(`new msg.Worker(db, topic, ${handler}, { batch: ${batch}, idleMs: 0 }).run();`);
  msg.enqueueMany(db, topic, [0, 1, 2, 3]);
  run("async () => process.exit()", 1);
  run("(job) => record(job) && job.value === 2 && process.exit()", 10);
  assert.deepEqual(column("SELECT value FROM done"), [1]);
  assert.deepEqual(jobs("state || attempts"), ["delayed1", "delayed1", "ready0"]);
  assert.match(jobs("reason")[1], /exited with code 0/);
});

test("handlers in SQL and later answers", async () => {
  const [first, second] = [1, 2].map((value) => msg.enqueue(db, topic, value));
  assert.equal(msg.work(db, topic, "INSERT INTO done VALUES (:value)", { max: 1 }), 1);
  assert.equal(msg.serve(db, topic, "SELECT :value * 2"), 1);
  const answersTo = (id, waitMs) => column("SELECT value FROM msg_answers(?, ?)", id, waitMs);
  assert.deepEqual([answersTo(second, PATIENCE_MS), answersTo(first, 0)], [[4], []]);
  assertState([1], []);
});

test("a database in memory", async () => {
  db.close();
  db = open(":memory:");
  msg.load(db, target);
  msg.enqueue(db, topic, 1);
  assert.equal(await worker(() => {}).run(), 1);
});

function openUri(name, parameters) {
  db.close();
  db = open(`file:${name}.db?${parameters}`);
  db.exec("CREATE TABLE done(value)");
  msg.load(db, target);
}

storeTest("a file without shared locks gets no second connection", async () => {
  for (const [reason, parameters, mode] of [["nolock", "nolock=1", "normal"], ["exclusive", "", "exclusive"]]) {
    openUri(topic + reason, parameters);
    db.exec(`PRAGMA locking_mode = ${mode}`);
    msg.enqueue(db, topic, 1);
    assert.equal(await worker(record).run(), 1);
    assertState([1], []);
    const [timeoutMs, failure] = target === "local" ? [PATIENCE_MS, reason] : [1, "no answer"];
    await assert.rejects(msg.call(db, "nobody", 1, timeoutMs), RegExp(failure));
  }
});

test("the second connection uses the same VFS", async () => {
  openUri(`${topic}-dotfile`, "vfs=unix-dotfile");
  msg.enqueue(db, topic, 1);
  const ordinary = open(`${topic}-dotfile.db`);
  ordinary.exec("BEGIN EXCLUSIVE"); // This blocks only connections with the default VFS.
  const blocked = worker(record, { onError: () => blocked.stop() });
  assert.equal(await blocked.run(), 1);
  ordinary.close();
});

test("misuse is refused before a claim", async () => {
  assert.throws(() => worker(record, { lease: 5 }), /leaseMs/);
  assert.throws(() => worker(record, { idleMs: -1 }), /idleMs/);
  assert.throws(() => worker(function* () {}), /generator/);
  for (const options of [{ timeoutMs: new Date() }, { timeoutMs: "soon" }, { concurrency: 0 }, { batch: 1.5 }]) {
    assert.throws(() => worker(record, options), RegExp(Object.keys(options)[0]));
  }
  assert.throws(() => worker(record, { isolate: "suspect" }), /'isolate' is not an option/);
  db.exec("BEGIN");
  await assert.rejects(worker(record).run(), /Commit first/);
  db.exec("COMMIT");
});

if (target !== "local") {
  storeTest("a thread finds a local store that msg_open has opened, and refuses a server before a claim", async (t) => {
    const run = (loaded, opened) => {
      const changed = open(`${randomUUID()}.db`);
      t.after(() => changed.close());
      msg.load(changed, loaded, { queue: "other" });
      changed.prepare("SELECT msg_open(?)").all(opened);
      msg.enqueue(changed, topic, 1);
      return new msg.Worker(changed, topic, () => {}, { idleMs: 0 }).run();
    };
    assert.equal(await run(target, "local"), 1);
    await assert.rejects(run("local", target), /instead of msg_open/);
  });
}

test("what JSON would lose is refused at any depth", () => {
  const changed = [new Date(0), Buffer.alloc(1), new (class Order { id = 7 })(), undefined, 5n];
  for (const lost of [new Set([1]), new Map(), sleep(0), NaN, 1 / 0, /a/, Error(), () => {}, ...changed]) {
    assert.throws(() => msg.enqueue(db, topic, { a: [{ b: [lost] }] }), /JSON cannot hold '0'/);
    assert.throws(() => msg.signalStatement("id", "go", [lost]), /JSON cannot hold '0'/);
    assert.throws(() => msg.enqueue(db, topic, 1, { map: { a: [lost] } }), /JSON cannot hold '0'/);
  }
  assert.throws(() => msg.enqueue(db, topic, 1, new Map([["priority", 1]])), /plain object/);
  msg.enqueue(db, topic, { unset: undefined, empty: Object.create(null), foreign: vm.runInNewContext("[{}]") });
  assert.deepEqual(jobs("value"), ['{"empty":{},"foreign":[{}]}']);
});

test("dates and fractions are converted by what the option means", async () => {
  const inAnHour = new Date(Date.now() + 3_600_000);
  assert.throws(() => msg.enqueue(db, topic, 0, { ttlMs: inAnHour }), /ttl_ms is a duration/);
  msg.enqueue(db, topic, 0, { delayMs: inAnHour });
  msg.enqueue(db, topic, 1, { delayMs: 3_600_000.5 });
  msg.enqueueMany(db, topic, [2, 3, 4, 5, 6], { delayMs: new Date(0), maxAttempts: 1 });
  const delays = { 2: [inAnHour], 3: [-1.5, 3_600_000.5], 4: ["1h"], 5: ["soon"], 6: [NaN] };
  await worker((job) => Promise.reject(new msg.Snooze(delays[job.value].shift()))).run();
  assert.deepEqual(jobs("state"), [...Array(5).fill("delayed"), "dead", "dead"]);
  for (const at of jobs("deliver_at").slice(0, 5)) assert.ok(Math.abs(at - inAnHour) < PATIENCE_MS);
  assert.equal(errors.length, 2);
  for (const reason of jobs("reason").slice(5)) assert.match(reason, /delay_ms/);
});

test("anything that is thrown fails only its job", async () => {
  const circular = new Error("circle");
  circular.cause = circular;
  const mute = Object.assign(new Error(), { toString: () => assert.fail() });
  const thrown = [undefined, null, Symbol("s"), Object.create(null), "\0\ud800", circular, mute];
  msg.enqueueMany(db, topic, thrown.keys(), { maxAttempts: 1 });
  await worker((job) => {
    throw thrown[job.value];
  }).run();
  assertState([], thrown.map(() => "dead"));
  assert.equal(errors.length, thrown.length);
});

test("a worker waits for the application's iterator", async () => {
  msg.enqueueMany(db, topic, [1, 2], { maxAttempts: 1 });
  const handler = async (job) => {
    const rows = db.prepare("VALUES (1), (2)").iterate();
    rows.next();
    setTimeout(() => rows.return(), 100);
    if (job.value === 2) throw new Error("second");
    return () => record(job);
  };
  assert.equal(await worker(handler).run(), 1);
  assertState([1], ["dead"]);
  assert.deepEqual(jobs("reason"), ["Error: second"]);
});

test("an iterator that a handler leaves open keeps no write lock", async (t) => {
  const other = connect(t);
  msg.enqueue(db, topic, 1);
  const handler = (job) => {
    record(job);
    const rows = db.prepare("VALUES (1), (2)").iterate();
    rows.next();
    setImmediate(() => {
      other.exec("INSERT INTO done VALUES (2)");
      rows.return();
    });
  };
  assert.equal(await worker(handler).run(), 1);
  assertState([1, 2], []);
});

test("an iterator that a synchronous handler forgets does not stop the worker", async () => {
  const rows = db.prepare("VALUES (1), (2)");
  policy({ backoff_ms: "1h" });
  for (const batch of [1, 3]) {
    msg.enqueueMany(db, topic, [1, 2, 3]);
    const handler = (job) => record(job) && rows.iterate().next() && assert.notEqual(job.value, 2);
    assert.equal(await worker(handler, { batch }).run(), 2);
  }
  assertState([1, 3, 1, 3], ["delayed", "delayed"]);
});

test("a locked file costs no attempt and repeats no work", async (t) => {
  const other = connect(t);
  db.exec("PRAGMA busy_timeout = 10");
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  const handler = async (job) => {
    other.exec("BEGIN IMMEDIATE");
    return () => record(job);
  };
  const onError = (error) => errors.push(codeOf(error)) && other.exec("COMMIT");
  assert.equal(await worker(handler, { onError }).run(), 1);
  assert.deepEqual(errors, ["SQLITE_BUSY"]);
  assertState([1], []);
});

test("a job whose writes were rolled back is not acknowledged", async () => {
  msg.enqueueMany(db, topic, ["ROLLBACK", "ROLLBACK; BEGIN"], { maxAttempts: 1 });
  assert.equal(await worker((job) => record(job) && db.exec(job.value)).run(), 0);
  assertState([], ["dead", "dead"]);
  for (const reason of jobs("reason")) assert.match(reason, /ended the worker's transaction/);
});

test("a handler may commit and begin again, to hold no lock during slow work", async () => {
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  const handler = (job) => {
    record(job);
    db.exec("COMMIT; BEGIN IMMEDIATE");
    record(job);
  };
  assert.equal(await worker(handler).run(), 1, errors[0]);
  assertState([1, 1], []);
});

test("a worker runs in a thread after the main program has ended", () => {
  msg.enqueue(db, topic, 1);
  const inThread = `const [target, topic] = process.argv.slice(-2), msg = require("sqlite-msg");
    const db = require("./node_driver.js").open(topic + ".db");
    msg.load(db, target, { queue: "other" });
    new msg.Worker(db, topic, () => {}, { idleMs: 0 }).run().then((done) => console.log(String(done)));`;
  const options = "{ eval: true, argv: [target, topic], execArgv: [] }";
  const start = `new (require("worker_threads").Worker)(${JSON.stringify(inThread)}, ${options});`;
  assert.equal(runProgram(start), "1\n");
});

for (const [kind, handler] of Object.entries({
  "an async handler that stops": (job) => sleep(PATIENCE_MS, null, { signal: job.signal }),
  "an async handler that goes on": async (job) => {
    await aborted(job);
    return () => errors.push("The commit callback ran.");
  },
  "a synchronous handler that polls": (job) => {
    const { signal } = job;
    while (!signal.aborted) block(5);
    record(job);
  },
})) {
  test(`a timeout fails ${kind}`, async () => {
    msg.enqueue(db, topic, 1, { maxAttempts: 1 });
    assert.equal(await worker(handler, { timeoutMs: "0.05s" }).run(), 0);
    assertState([], ["dead"]);
    assert.deepEqual(errors.map((error) => error.code), ["MSG_TIMEOUT"]);
    assert.deepEqual(jobs("reason"), ["TimeoutError: The handler exceeded its timeout of 50 ms."]);
  });
}

for (const [kind, handler] of Object.entries({
  "a synchronous handler": (job) => record(job) && block(100),
  "an async handler": (job) => sleep(100).then(() => void record(job)),
  "an async handler with a commit callback": (job) => sleep(100).then(() => () => job.signal.aborted || record(job)),
})) {
  test(`a late end finishes the job of ${kind} that has not seen its signal`, async () => {
    msg.enqueue(db, topic, 1, { maxAttempts: 1 });
    assert.deepEqual([await worker(handler, { timeoutMs: 20 }).run(), errors], [1, []]);
    assertState([1], []);
  });
}

test("a late rejection stands if the handler has not seen its signal", async () => {
  msg.enqueue(db, topic, 1);
  await worker(() => sleep(50).then(() => Promise.reject(new msg.Reject("declined"))), { timeoutMs: 10 }).run();
  assert.deepEqual(jobs("state || ' ' || reason"), ["dead Reject: declined"]);
});

test("after its timeout a hung handler keeps neither its job nor the worker", async () => {
  msg.enqueueMany(db, topic, [1, 2], { maxAttempts: 1 });
  // A job is given up after two thirds of its lease. They pass once the worker's transaction has ended.
  const hang = () => new Promise(() => setImmediate(skip, 0.7 * LEASE_MS));
  assert.equal(await worker(hang, { timeoutMs: 1, leaseMs: LEASE_MS }).run(), 0);
  assertState([], ["dead", "dead"]);
  assert.deepEqual(errors.map((error) => error.code), ["MSG_TIMEOUT", "MSG_TIMEOUT"]);
});

test("a cancellation reaches the handler long before a renewal", async () => {
  msg.enqueue(db, topic, 1);
  const handler = async (job) => {
    assert.deepEqual([msg.cancel(db, job.id), msg.cancel(db, job.id)], [true, false]);
    await aborted(job);
    return () => errors.push("The commit callback ran.");
  };
  assert.equal(await worker(handler, { leaseMs: "1d" }).run(), 0);
  assert.deepEqual(errors.map((error) => error.code), ["MSG_LOST"]);
});

test("concurrent jobs share one thread, and fail alone", async () => {
  const values = [...Array(12).keys()];
  msg.enqueueMany(db, topic, values, { maxAttempts: 1 });
  let [threads, running, most] = [0, 0, 0];
  const countThread = () => threads++;
  const handler = async (job) => {
    most = Math.max(most, ++running);
    do await sleep(job.value);
    while (most < 5);
    running--;
    return () => record(job) && assert.notEqual(job.value, 3);
  };
  process.on("worker", countThread);
  assert.equal(await worker(handler, { concurrency: 5 }).run(), 11);
  process.off("worker", countThread);
  assert.deepEqual([threads, most, jobs("value")], [1, 5, [3]]);
  assert.deepEqual(column("SELECT value FROM done ORDER BY 1"), values.filter((v) => v !== 3));
});

for (const file of ["a file", "memory"]) {
  test(`concurrent jobs are renewed beside a waiting claim, and finish after a stop: ${file}`, async () => {
    if (file === "memory") {
      db.close();
      db = open(":memory:");
      msg.load(db, target);
    }
    msg.enqueueMany(db, topic, [1, 2]);
    let [started, renewed] = [0, 0];
    const handler = async (job) => {
      const first = leaseEnd(job);
      if (++started === 2) skip(LEASE_MS / 2);
      await until(() => leaseEnd(job) > first).finally(() => ++renewed === 2 && concurrent.stop());
      await until(() => renewed === 2);
    };
    const concurrent = worker(handler, { concurrency: 3, leaseMs: LEASE_MS, idleMs: undefined });
    assert.equal(await concurrent.run(), 2, errors[0]);
  });
}

if (target === "local") {
  test("a backlog pauses for as long as the extension says", async () => {
    let paused = false;
    db.function("msg_yield_ms", (_busyMs) => {
      setTimeout(() => (paused = true), 10);
      return 50;
    });
    msg.enqueueMany(db, topic, [1, 2]);
    assert.equal(await worker((job) => record(job) && assert.equal(paused, job.value === 2)).run(), 2);
  });
}

test("a refused commit and a stop cost the next job nothing", async () => {
  db.exec("PRAGMA foreign_keys = on");
  db.exec("CREATE TABLE parent(id PRIMARY KEY); CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)");
  msg.enqueueMany(db, topic, [1, 2, 3], { maxAttempts: 1 });
  const stopped = worker((job) => {
    if (job.value === 1) db.exec("INSERT INTO child VALUES (1)");
    else queueMicrotask(() => stopped.stop());
  });
  assert.equal(await stopped.run(), 1);
  assert.deepEqual(jobs("state || attempts"), ["dead1", "ready0"]);
});

test("results keep their type, and an error its causes", async () => {
  policy({ keep_ms: "1h" });
  const stored = [null, 7, 2n ** 62n + 1n, 0.1, "[1]", Buffer.from([0, 255]), { $binary: "" }, true];
  stored.push([new Date(0), 5n]);
  const tooDeep = [...Array(2500)].reduce((inner) => [inner], []);
  const values = [...stored, undefined, new Set([1]), NaN, { $error: "mine" }, Symbol(), tooDeep];
  const ids = values.map((_, i) => msg.enqueue(db, topic, i));
  const results = Promise.all(ids.map((id) => msg.result(db, id).catch((error) => error)));
  assert.equal(await worker(async (job) => () => values[job.value]).run(), values.length, errors[0]);
  assert.deepEqual((await results).slice(0, stored.length + 1), [...stored, null]);
  const lost = ids.slice(stored.length + 1).map((id) => `MSG_RESULT_LOST Job ${id}`);
  for (const reported of [errors, (await results).slice(stored.length + 1)]) {
    assert.deepEqual(reported.map(({ code, message }) => `${code} ${message.slice(0, 28)}`), lost);
    assert.match(reported[0].message, /is done, but its result cannot be stored. .* of type Set/);
  }

  const id = msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  await assert.rejects(msg.result(db, id, "1ms"), { code: "MSG_TIMEOUT", message: /still ready/ });
  const cause = Object.assign(new RangeError("inner"), { password: "secret" });
  await worker(() => Promise.reject(new Error("outer", { cause }))).run();
  await assert.rejects(msg.result(db, id), { name: "JobFailed", message: /dead: Error: outer/ });
  const { detail } = msg.status(db, id);
  assert.match(detail, /^Error: outer\n +at [^]*\nCaused by: RangeError: inner\n +at /);
  assert.doesNotMatch(detail, /secret/);
  assert.equal(msg.cancel(db, id), false);
});

test("a result that was cut is an error, but no failure", async () => {
  policy({ keep_ms: "1h" });
  const id = msg.enqueue(db, topic, 1);
  assert.equal(await worker(() => "x".repeat(2 ** 20 + 1)).run(), 1);
  const error = await msg.result(db, id).catch((e) => e);
  assert.ok(error instanceof msg.ResultTruncated && !(error instanceof msg.JobFailed));
  assert.deepEqual([error.id, error.status.state, error.status.truncated], [id, "done", true]);
});

test("a rejected job is undone, and is a dead letter at once", async () => {
  policy({ keep_ms: "1h" });
  const id = msg.enqueue(db, topic, 1);
  await worker((job) => {
    record(job);
    throw new msg.Reject("card declined", { cause: new RangeError("limit") });
  }).run();
  assertState([], ["dead"]);
  assert.deepEqual([jobs("attempts"), jobs("reason"), errors.length], [[1], ["Reject: card declined"], 1]);
  assert.match(msg.status(db, id).detail, /^Reject: card declined\n +at [^]*\nCaused by: RangeError: limit\n +at /);
});

const FILL = "INSERT INTO done VALUES (zeroblob(10000000))";
for (const [kind, handler] of Object.entries({
  "a synchronous handler": () => db.exec(FILL),
  "an async handler": async () => db.prepare(FILL).run(),
  "a commit callback that wraps the error": async () => () => {
    try {
      db.exec(FILL);
    } catch (cause) {
      throw new Error("The query failed.", { cause });
    }
  },
})) {
  test(`a full disk ends the worker and costs no attempt: ${kind}`, async () => {
    msg.enqueueMany(db, topic, [1, 2, 3], { maxAttempts: 2 });
    db.exec("PRAGMA max_page_count = 500");
    await assert.rejects(worker(handler).run(), (error) => codeOf(error) === "SQLITE_FULL");
    assert.deepEqual([jobs("state || attempts"), errors], [["ready0", "ready0", "ready0"], []]);
    await worker(record).run();
    assertState([2, 3, 1], []);
  });
}

test("a read-only connection costs no attempt", async () => {
  msg.enqueue(db, topic, 1);
  const handler = async (job) => {
    db.exec("PRAGMA query_only = on");
    return () => record(job);
  };
  await assert.rejects(worker(handler).run(), (error) => codeOf(error) === "SQLITE_READONLY");
  db.exec("PRAGMA query_only = off");
  assert.deepEqual(jobs("state || attempts"), ["ready0"]);
});

test("a full database of the handler's own fails only its job", async () => {
  const own = open(":memory:");
  own.exec("CREATE TABLE done(value); PRAGMA max_page_count = 5");
  msg.enqueueMany(db, topic, [1, 2], { maxAttempts: 1 });
  assert.equal(await worker(() => own.exec(FILL)).run(), 0);
  assert.deepEqual([jobs("state"), errors.map(codeOf)], [["dead", "dead"], ["SQLITE_FULL", "SQLITE_FULL"]]);
});

test("suspect lost jobs run alone, and ordinary retries together", async () => {
  policy({ backoff_ms: 0, max_attempts: 3 });
  msg.enqueueMany(db, topic, ["retried 1", "retried 2", "lost 1", "lost 2"]);
  const claims = db.prepare("SELECT id, token, value FROM msg_claim(?, 4, ?)").all(topic, PATIENCE_MS);
  for (const { id, token, value } of claims) {
    if (value.startsWith("lost")) column("SELECT msg_extend(?, 1, ?)", id, token);
    else column("SELECT msg_retry(?, 'again', ?)", id, token);
  }
  await sleep(50);
  // A claim that finds nothing returns the lost jobs to the queue, so that they come before the others.
  column("SELECT id FROM msg_claim(?) WHERE id = ''", topic);
  const [running, company] = [new Set(), {}];
  const handler = async ({ value }) => {
    running.add(value);
    for (const other of running) company[other] = Math.max(company[other] ?? 0, running.size);
    if (Object.keys(company).length === 4) concurrent.stop();
    if (value.startsWith("retried")) await until(() => company["retried 1"] && company["retried 2"]);
    await sleep(100);
    running.delete(value);
  };
  const concurrent = worker(handler, { concurrency: 4, idleMs: PATIENCE_MS });
  assert.equal(await concurrent.run(), 4, errors[0]);
  assert.deepEqual(company, { "retried 1": 2, "retried 2": 2, "lost 1": 1, "lost 2": 1 });
});

test("a commit callback cannot be asynchronous", async () => {
  const callbacks = [
    async () => errors.push("The async callback ran."),
    (job) => record(job) && Promise.reject(new Error("later")),
    (job) => record(job) && { then: () => errors.push("The lazy query ran.") },
    function* () {},
  ];
  for (const handler of [(job) => callbacks[job.value], async (job) => callbacks[job.value]]) {
    msg.enqueueMany(db, topic, callbacks.keys(), { maxAttempts: 1 });
    assert.equal(await worker(handler).run(), 0);
  }
  assertState([], Array(8).fill("dead"));
  assert.equal(errors.length, 8);
  for (const error of errors) assert.match(String(error), /^TypeError: The commit callback .* Await in the handler/);
});

test("a worker whose connection was closed gives its job back unstarted", async () => {
  const own = open(`${topic}.db`);
  msg.load(own, target, { queue: "other" });
  const running = new msg.Worker(own, topic, async () => errors.push("The handler ran.")).run();
  own.close();
  msg.enqueue(db, topic, 1);
  await assert.rejects(running, /connection is not open/);
  assert.deepEqual([errors, jobs("state"), jobs("attempts")], [[], ["ready"], [0]]);
});

test("a handler sees that its worker is stopping", async () => {
  msg.enqueue(db, topic, 1);
  const seen = [];
  const stopped = worker(async (job) => {
    seen.push(job.stopping);
    stopped.stop();
    seen.push(job.stopping, job.signal.aborted);
  });
  assert.deepEqual([await stopped.run(), seen], [1, [false, true, false]]);
});

test("many workers share one listener, and a signal stops them all", async (t) => {
  const warn = t.mock.method(process, "emitWarning");
  const runs = Array.from({ length: 11 }, () => worker(record, { idleMs: undefined }).run());
  assert.equal(process.listenerCount("SIGTERM"), 1);
  process.kill(process.pid, "SIGTERM");
  await Promise.all(runs);
  assert.deepEqual([warn.mock.callCount(), process.listenerCount("SIGTERM")], [0, 0]);
});

test("a handler that never yields sees a cancellation, also inside an iterator or an SQL function", async () => {
  const poll = ({ signal }) => {
    for (const end = Date.now() + PATIENCE_MS; !signal.aborted && Date.now() < end; ) block(20);
    return signal.reason?.code;
  };
  const seen = [];
  msg.enqueueMany(db, topic, ["iterator", "function"]);
  const handler = async (job) => {
    msg.cancel(db, job.id);
    skip(1000); // The extension looks for a cancellation once a second.
    db.function("poll", () => poll(job));
    if (job.value === "function") seen.push(...column("SELECT poll()"));
    else for (const _ of db.prepare("VALUES (1)").iterate()) seen.push(poll(job));
  };
  assert.deepEqual([await worker(handler).run(), seen], [0, ["MSG_LOST", "MSG_LOST"]]);
});

test("the extension reads the durations, even before it is loaded", async () => {
  const refusal = { name: "RangeError", message: /must be a duration .* not 1m30\./ };
  assert.throws(() => worker(record, { idleMs: "1m30" }), refusal);
  await assert.rejects(msg.result(db, "1".repeat(24), "1m30"), refusal);
  const create = (timeoutMs) => new msg.Worker(open(":memory:"), topic, record, { timeoutMs });
  create("1m30s");
  assert.throws(() => create("1m30"), refusal);
});

test("the result of a cancelled or unknown job is an error", async () => {
  policy({ keep_ms: "1h" });
  const id = msg.enqueue(db, topic, 1);
  assert.equal(msg.cancel(db, id), true);
  for (const unknown of [id, "1".repeat(24), "order-17", null]) assert.equal(msg.cancel(db, unknown), false);
  await assert.rejects(msg.result(db, id), msg.JobCancelled);
  assert.equal(msg.status(db, "1".repeat(24)), null);
  for (const id of ["abc", "", "\0", 7]) assert.equal(msg.status(db, id), null);
  await assert.rejects(msg.result(db, "1".repeat(24)), /keep_ms/);
});

test("a cancellation commits and rolls back with its transaction", () => {
  const id = msg.enqueue(db, topic, 1);
  for (const [ending, left] of [["ROLLBACK", [1]], ["COMMIT", []]]) {
    db.exec("BEGIN IMMEDIATE");
    record({ value: ending });
    const cancelled = [id, id, msg.enqueue(db, topic, 2)].map((each) => msg.cancel(db, each));
    assert.deepEqual([cancelled, jobs("value")], [[true, false, true], []]);
    db.exec(ending);
    assert.deepEqual(jobs("value"), left);
  }
  assert.deepEqual(column("SELECT value FROM done"), ["COMMIT"]);
});

test("a duplicate key in a transaction returns the id of the stored job", () => {
  const ids = [1, 2].map((value) => {
    db.exec("BEGIN IMMEDIATE");
    record({ value });
    const id = msg.enqueue(db, topic, value, { key: "k" });
    db.exec("COMMIT");
    return id;
  });
  assert.deepEqual([...jobs("id"), ...jobs("id")], ids);
});

test("a missing library names the command that builds it", () => {
  const copy = path.resolve(`${topic}'s copy`);
  const filter = (file) => path.basename(file) !== "native";
  fs.cpSync(path.dirname(require.resolve("sqlite-msg")), copy, { recursive: true, filter });
  assert.throws(() => require(copy).load(db), ({ message }) => {
    const [, script] = message.match(/^ {2}node (.*)$/m);
    assert.equal(String(execFileSync("sh", ["-c", `ls ${script}`])), `${copy}/install.js\n`);
    return message.includes("pnpm approve-builds");
  });
});
