// A value arrives equal, or is refused. It runs as node.test.js does. $MSG_SEED chooses other values.
"use strict";
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { afterEach, beforeEach, test } = require("node:test");
const { inspect } = require("node:util");
const msg = require("sqlite-msg");
const { open, randomFrom } = require("./node_driver.js");

const SEED = Number(process.env.MSG_SEED ?? 1);
const PER_GROUP = 20;
let db, name;

beforeEach(() => {
  name = randomUUID();
  db = open(`${name}.db`);
  db.exec("PRAGMA journal_mode = wal; PRAGMA synchronous = off");
  msg.load(db, process.env.MSG_TEST_TARGET, { queue: "values" });
});
afterEach(() => db.close());

class Money {
  #cents = 1999;
  get cents() {
    return this.#cents;
  }
}

// Each list holds the values that must be accepted: everywhere, only in results, or nowhere.
const NUMBERS = [0, -7, 0.1, 0.1 + 0.2, 5e-324, 2 ** 53 - 1, 2 ** 53, -(2 ** 60), 1e21, 1.7976931348623157e308];
const TEXTS = ["", "it's ü", '"\\\n', "[1234567890123456789]", '\\", 1234567890123456789', "x".repeat(99)];
const PLAIN = [null, true, ...NUMBERS, ...TEXTS, 2n ** 53n + 1n, -(2n ** 63n), ["\ud800\0", 10n ** 30n]];
PLAIN.push({ $jsBigInt: "1" }, { $js$jsDate: "text" }, { $error: "a", b: 1 });
const TAGGED = [new Date(0), new Date(8.64e15), [Buffer.alloc(0), Buffer.from([0, 255])], [0n, -5n]];
const HOSTILE = [NaN, new Date(NaN), new Map([[1, 2]]), new Money(), [() => {}], { $error: "a" }];
const KEYS = ["a", "", "__proto__", "toJSON", "a.b", '"', "$date", "$binary", "$numberLong", "1234567890123456789"];

function valueFrom(leaves, random, depth = 0) {
  const pick = (list) => list[Math.floor(random() * list.length)];
  const children = () => Array.from({ length: Math.floor(random() * 4) }, () => valueFrom(leaves, random, depth + 1));
  const kind = depth < 3 ? pick(["leaf", "array", "object"]) : "leaf";
  if (kind === "leaf") return pick(leaves);
  return kind === "array" ? children() : Object.fromEntries(children().map((child) => [pick(KEYS), child]));
}

/** Returns false if `send` refuses its value. */
function accepts(send) {
  try {
    return Boolean(send());
  } catch (error) {
    assert.match(error.message, /cannot hold|signal 'go' is NaN/);
    return false;
  }
}

test("a payload, a signal and the result of a task or a step arrive equal, or are refused", async () => {
  const random = randomFrom(SEED);
  const groups = [PLAIN, [...PLAIN, ...TAGGED, ...TAGGED], [...TAGGED, ...HOSTILE]];
  const samples = groups.flatMap((leaves, group) => {
    const values = Array.from({ length: PER_GROUP }, () => valueFrom(leaves, random));
    return [[PLAIN, TAGGED, HOSTILE][group], ...values].map((value) => ({ value, group, arrived: {} }));
  });
  const sampleOf = (job) => samples[job.map.index];
  const echo = msg.defineTask(name, async (payload, job) => {
    const { value, arrived } = sampleOf(job);
    if (job.map.hasPayload) arrived.payload = payload;
    if (job.map.hasSignal) arrived.signal = await job.wait("go");
    return value;
  });
  const stepped = msg.defineTask(`${name}.step`, async (_, job) => {
    const { value, arrived } = sampleOf(job);
    const result = await job.step("load", async () => value);
    const isReplay = "step" in arrived;
    arrived[isReplay ? "replay" : "step"] = result;
    if (!isReplay) throw new msg.Snooze(0);
  });
  db.exec("BEGIN");
  const ids = samples.map(({ value }, index) => {
    const hasPayload = accepts(() => echo.statement(value));
    const hasSignal = value !== null && accepts(() => msg.signalStatement("id", "go", value));
    const id = echo.enqueue(db, hasPayload ? value : null, { map: { index, hasPayload, hasSignal } });
    if (hasSignal) msg.signal(db, id, "go", value);
    stepped.enqueue(db, null, { map: { index } });
    return id;
  });
  db.exec("COMMIT");
  const errors = [];
  await new msg.Worker(db, [echo, stepped], { idleMs: 0, concurrency: 20, onError: (e) => errors.push(e) }).run();
  for (const error of errors) assert.match(error.message, /cannot hold|marks a lost result/);
  const keepResult = (id, i) => echo.result(db, id).then((result) => (samples[i].arrived.result = result));
  for (const { reason } of await Promise.allSettled(ids.map(keepResult))) {
    if (reason) assert.equal(reason.code, "MSG_RESULT_LOST", reason);
  }
  for (const { value, group, arrived } of samples) {
    const results = ["result", "step", "replay"];
    const required = [[...results, "payload", ...(value === null ? [] : ["signal"])], results, []];
    for (const way of new Set([...required[group], ...Object.keys(arrived)])) {
      assert.deepEqual(arrived[way], value, `The ${way} ${inspect(value)} came as ${inspect(arrived[way])}.`);
    }
  }
});

test("an integer beyond 2^53 from SQL arrives as a bigint", async () => {
  const seen = [];
  const task = msg.defineTask(name, async (data, job) => void seen.push(data, job.json(), job.map));
  const json = '{"id": 1234567890123456789, "safe": 9007199254740991, "text": " 1234567890123456789"}';
  db.prepare("INSERT INTO msg_jobs(topic, value, map) VALUES (?, json(?), json(?))").run(name, json, json);
  await new msg.Worker(db, [task], { idleMs: 0 }).run();
  assert.deepEqual(seen, Array(3).fill({ id: 1234567890123456789n, safe: 2 ** 53 - 1, text: " 1234567890123456789" }));
});

test("the tags of a result are readable in SQL", async () => {
  const task = msg.defineTask(name, async () => [new Date(0), Buffer.from("P"), 5n, 2 ** 60]);
  const id = task.enqueue(db);
  await new msg.Worker(db, [task], { idleMs: 0 }).run();
  const tags = '{"$jsDate":"1970-01-01T00:00:00.000Z"},{"$jsBuffer":"UA=="},{"$jsBigInt":"5"}';
  const { result } = db.prepare("SELECT result FROM msg_runs WHERE id = ?").get(id);
  assert.equal(result, `[${tags},1.152921504606847e+18]`);
});
