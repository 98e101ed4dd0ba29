// Quick jobs share claims and commits, and that harms no job. This file runs as node.test.js does.
//
// The extension's clock is paused, so all jobs count as quick, and the claims of a worker with one slot take 1, 4, 16
// and 64 jobs. The values of the jobs count from 0, so the third claim has those from 5 to 20. On the local store, a
// synchronous handler also claims on its own connection, so its claims grow a little later.
"use strict";
const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { afterEach, beforeEach, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const msg = require("sqlite-msg");
const { PATIENCE_MS, blockUntil, columnOf, open, openPair, pauseClock, resumeClock, skip, until } =
  require("./node_driver.js");

const target = process.env.MSG_TEST_TARGET;
const OPTIONS = { idleMs: 0, leaseMs: "1h", onError: (error) => errors.push(error) };
// `other` is a second connection, which sees only what is committed.
let db, other, topic, errors;

beforeEach(() => {
  topic = randomUUID();
  errors = [];
  [db, other] = openPair(`${topic}.db`, "claims");
  db.prepare("INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES (?, '1h', '1h')").run(topic);
  pauseClock();
});
afterEach(() => {
  resumeClock();
  for (const connection of [db, other]) connection.close();
});

const range = (start, end) => Array.from({ length: end - start }, (_, i) => start + i);
const column = (sql, ...parameters) => columnOf(other, sql, ...parameters);
const jobs = (where = "1") => column(`SELECT value FROM msg_jobs WHERE topic = ? AND ${where} ORDER BY 1`, topic);
const claimed = () => jobs("state = 'claimed'");
const results = () => column("SELECT result FROM msg_runs WHERE topic = ? AND outcome = 'done' ORDER BY value", topic);
const answersTo = (id) => db.prepare("SELECT value FROM msg_answers(?, 0)").all(id).map(({ value }) => value);
const enqueue = (start, end, options) => msg.enqueueMany(db, topic, range(start, end), options);
const worker = (handler, options) => new msg.Worker(db, topic, handler, { ...OPTIONS, ...options });
const taskWorker = (task) => new msg.Worker(db, [task], OPTIONS);

/** Runs statements in another process, and returns how that has ended. */
function runElsewhere(statements) {
  const program = `const [target, topic] = process.argv.slice(-2), msg = require("sqlite-msg");
    const db = require("./node_driver.js").open(topic + ".db");
    msg.load(db, target, { queue: "claims" });
    ${statements}`;
  const { status, signal, stderr } = spawnSync(process.execPath, ["-e", program, target, topic], { encoding: "utf8" });
  assert.equal(stderr, "");
  return signal ?? status;
}

const runProgram = (handler) =>
  runElsewhere(`new msg.Worker(db, topic, ${handler}, { idleMs: 0, leaseMs: "1h" }).run()`);

for (const [kind, create] of Object.entries({
  "a synchronous handler": (note) => worker(note),
  "an async handler": (note) => worker(async (job) => note(job)),
  "a commit callback that writes nothing": (note) => worker(async () => note),
  "a timeout": (note) => worker(async (job) => note(job), { timeoutMs: "1h" }),
  concurrency: (note) => worker(async (job) => note(job), { concurrency: 2 }),
  tasks: (note) => new msg.Worker(db, [topic, "x"].map((name) => msg.defineTask(name, (_, job) => note(job))), OPTIONS),
  "a subscriber": (note) => taskWorker(msg.defineSubscriber("event", { name: topic }, async (_, job) => note(job))),
})) {
  test(`quick jobs share claims and commits: ${kind}`, async () => {
    enqueue(0, 100);
    // Each commit that acknowledges jobs changes the number of those that are left.
    const [tokens, counts] = [new Set(), new Set()];
    const note = (job) => {
      tokens.add(job.token);
      counts.add(jobs().length);
      if (job.value === 99) resumeClock();
      return job.value;
    };
    assert.deepEqual([await create(note).run(), errors, results()], [100, [], range(0, 100)]);
    assert.ok(tokens.size <= 10 && counts.size <= 10, `${tokens.size} claims and ${counts.size} commits`);
  });
}

test("quick jobs share commits on a file with one connection", async (t) => {
  const alone = open(":memory:");
  t.after(() => alone.close());
  msg.load(alone, "local");
  msg.enqueueMany(alone, topic, range(0, 21));
  const [left, counts] = [alone.prepare("SELECT count(*) AS n FROM msg_jobs"), new Set()];
  assert.equal(await new msg.Worker(alone, topic, async () => void counts.add(left.get().n), OPTIONS).run(), 21);
  assert.deepEqual([...counts], [21, 20, 16]);
});

for (const [batch, sizes] of [[undefined, [1, 4, 16, 9]], [8, [1, 4, 8, 8, 8, 1]], [1, Array(30).fill(1)]]) {
  test(`a worker begins with one job, and batch ${batch} limits its claims`, async () => {
    enqueue(0, 30);
    const tokens = [];
    await worker(async (job) => void tokens.push(job.token), { batch }).run();
    assert.deepEqual(Object.values(Object.groupBy(tokens, (token) => ` ${token}`)).map(({ length }) => length), sizes);
  });
}

for (const [kind, wait] of [["awaits", until], ["blocks the event loop", blockUntil]]) {
  test(`a slow handler that ${kind} holds back neither finished nor unstarted jobs`, async () => {
    enqueue(0, 30);
    const seen = [];
    const handler = async ({ value, attempts }) => {
      seen.push([value, attempts]);
      if (value !== 8) return value;
      assert.deepEqual(claimed(), range(5, 21));
      resumeClock();
      await wait(() => claimed().length === 1);
      assert.deepEqual([results(), jobs("attempts = 0")], [range(0, 8), range(9, 30)]);
      return value;
    };
    assert.deepEqual([await worker(handler).run(), errors, results()], [30, [], range(0, 30)]);
    assert.deepEqual(seen, range(0, 30).map((value) => [value, 1]));
  });
}

test("after a slow handler with the write lock, finished jobs are settled and the others keep their places", async () => {
  enqueue(0, 30);
  const seen = [];
  const handler = ({ value, attempts }) => {
    seen.push([value, attempts]);
    if (value === 8) skip(1000);
    if (value === 9) assert.deepEqual([results(), claimed()], [range(0, 9), [9]]);
    return value;
  };
  assert.deepEqual([await worker(handler).run(), errors], [30, []]);
  assert.deepEqual(seen, range(0, 30).map((value) => [value, 1]));
});

test("answers share commits, and a handler that blocks the event loop holds none back", async () => {
  enqueue(0, 21, { callTimeoutMs: PATIENCE_MS });
  const ids = column("SELECT id FROM msg_jobs WHERE topic = ? ORDER BY value", topic);
  const counts = [];
  const responder = msg.defineResponder(topic, async ({ value }) => {
    if (value === 8) blockUntil(() => jobs()[0] === 8);
    else counts.push(jobs().length);
    return value;
  });
  assert.deepEqual([await taskWorker(responder).run(), errors], [21, []]);
  assert.ok(new Set(counts).size < counts.length, `${counts}`);
  resumeClock();
  assert.deepEqual(ids.map(answersTo), range(0, 21).map((value) => [value]));
});

test("calls that a slow handler has held up are answered once all the same", async () => {
  enqueue(0, 21, { callTimeoutMs: PATIENCE_MS });
  const ids = column("SELECT id FROM msg_jobs WHERE topic = ? ORDER BY value", topic);
  const handler = ({ id, value }) => {
    if (value === 12) skip(1000);
    msg.reply(db, id, value);
  };
  assert.deepEqual([await worker(handler).run(), errors], [21, []]);
  resumeClock();
  assert.deepEqual(ids.map(answersTo), range(0, 21).map((value) => [value]));
});

test("a kill repeats only the finished jobs of the last claim", () => {
  enqueue(0, 30);
  const handler = `async ({ value }) => value === 8 ? process.kill(process.pid, "SIGKILL") : value`;
  assert.equal(runProgram(handler), "SIGKILL");
  assert.deepEqual([results(), claimed(), jobs("attempts = 0")], [range(0, 5), range(5, 21), range(21, 30)]);
});

for (const prefix of ["", "async "]) {
  test(`an exit in the ${prefix}handler of a shared claim costs only its own job an attempt`, () => {
    enqueue(0, 30);
    assert.equal(runProgram(`${prefix}({ value }) => value === 8 ? process.exit(3) : value`), 3);
    assert.deepEqual([results(), jobs("state = 'delayed'"), jobs("attempts = 0")], [range(0, 8), [8], range(9, 30)]);
  });

  test(`a job on its last attempt and a lost job are claimed and settled alone: ${prefix}handler`, async () => {
    enqueue(0, 8);
    enqueue(8, 9, { maxAttempts: 1 });
    enqueue(9, 16);
    const lost = msg.enqueue(db, topic, 16, { maxAttempts: 20 });
    enqueue(17, 24);
    db.prepare("UPDATE msg_policies SET backoff_ms = 0 WHERE topic = ?").run(topic);
    column("SELECT token FROM msg_claim(?, 1, 1) WHERE id = ?", topic, lost);
    await until(() => column("SELECT id FROM msg_claim(?) WHERE id = ''", topic) && claimed().length === 0);
    const [seen, oldest] = [[], []];
    const note = ({ value }) => {
      if (value === 8 || value === 16) seen.push(claimed());
      else oldest.push(jobs("attempts > 0 AND value IN (8, 16)"));
    };
    assert.deepEqual([await worker(prefix ? async (job) => note(job) : note).run(), errors], [24, []]);
    assert.deepEqual([seen[0], seen[1][0]], [[8], 16]);
    // The jobs after each of the two find it settled.
    assert.deepEqual([oldest[8], oldest[15]], [[16], []]);
  });
}

test("a handler that hangs does not make a job on its last attempt run again", async () => {
  resumeClock();
  enqueue(0, 2, { maxAttempts: 1 });
  const [seen, mayFinish] = [[], Promise.withResolvers()];
  const leaseEnd = () => column("SELECT until FROM msg_locks WHERE topic = ? ORDER BY until DESC", topic)[0];
  const handler = async ({ value }) => {
    seen.push(value);
    if (value === 0) return mayFinish.promise;
    // The other job finishes, but its acknowledgement would begin only after this turn of the event loop.
    await new Promise((resolve) => (setImmediate(resolve), mayFinish.resolve(0)));
    const before = leaseEnd();
    skip(25 * 60_000);
    blockUntil(() => leaseEnd() > before || claimed()[0] !== 0);
  };
  await worker(handler, { concurrency: 2, timeoutMs: "10m" }).run();
  assert.deepEqual([seen, results()[0]], [[0, 1], 0]);
});

test("a stop settles the finished jobs, and refunds the others", async () => {
  enqueue(0, 30);
  const stopped = worker(async ({ value }) => (value === 8 && stopped.stop(), value));
  assert.deepEqual([await stopped.run(), results(), jobs("attempts = 0")], [9, range(0, 9), range(9, 30)]);
});

test("no handler runs twice, and each kind of write commits at once with its own job", async () => {
  db.exec(`ATTACH ':memory:' AS "a ""file"""`);
  const write = (value) => void db.prepare("INSERT INTO done VALUES (?)").run(value);
  const actions = {
    31: () => write(31),
    33: () => void msg.enqueue(db, `${topic}.out`, 33),
    34: () => void db.exec("CREATE TABLE made(x)"),
    35: () => void db.exec(`CREATE TABLE "a ""file""".made(x)`),
    36: (job) => job.step("a", write, 36) ?? write(36.5),
    37: () => write(37) ?? void db.exec("COMMIT; BEGIN IMMEDIATE"),
    38: () => write(38) ?? void db.exec("ROLLBACK"),
    39: () => write(39) ?? assert.fail("planned"),
    40: () => sleep(1),
  };
  enqueue(0, 43);
  const seen = [];
  let unsettled;
  const handler = (job) => {
    seen.push(job.value);
    if (job.value === 41) unsettled = claimed().filter((value) => value >= 30);
    return actions[job.value]?.(job);
  };
  assert.deepEqual([await worker(handler).run(), seen, errors.length], [41, range(0, 43), 2]);
  assert.deepEqual(unsettled, [30, 32, 40, 41, 42]);
  assert.deepEqual([column("SELECT value FROM done"), jobs("state = 'delayed'")], [[31, 36, 36.5, 37], [38, 39]]);
});

test("a finished job that another process cancels or that has a bad result harms no other", async () => {
  enqueue(0, 21);
  const tooDeep = range(0, 2500).reduce((inner) => [inner], []);
  const [ids, seen] = [[], []];
  const handler = async ({ id, value }) => {
    seen.push(value);
    ids.push(id);
    if (value === 8) assert.equal(runElsewhere(`msg.cancel(db, "${ids[6]}")`), 0);
    return { 10: tooDeep, 11: new Set([1]) }[value];
  };
  assert.deepEqual([await worker(handler).run(), seen, jobs()], [20, range(0, 21), []]);
  const reported = errors.map((error) => /LOCKED|RESULT_LOST/.exec(`${error.code} ${error}`)?.[0]);
  assert.deepEqual(reported.sort(), ["LOCKED", "RESULT_LOST", "RESULT_LOST"]);
});

test("a result stays as it was returned, although a later handler changes its object", async () => {
  enqueue(0, 21);
  const [bytes, list] = [Buffer.alloc(1), []];
  await worker(async ({ value }) => ((bytes[0] = list[0] = value) % 2 ? bytes : list)).run();
  const first = (result) => (typeof result === "string" ? JSON.parse(result) : result)[0];
  assert.deepEqual(results().map(first), range(0, 21));
});

test("an urgent job waits only for the current claim", async () => {
  enqueue(0, 30);
  const seen = [];
  const handler = async ({ value }) => {
    seen.push(value);
    if (value === 8) msg.enqueue(other, topic, "urgent", { priority: 1 });
  };
  await worker(handler).run();
  assert.deepEqual(seen, [...range(0, 21), "urgent", ...range(21, 30)]);
});

for (const [limit, most] of [["max_claimed = 3", 3], ["rate_per_s = 100000", 1]]) {
  test(`a claim has at most ${most} jobs under ${limit}`, async () => {
    db.prepare(`UPDATE msg_policies SET ${limit} WHERE topic = ?`).run(topic);
    skip(10_000); // The nodes' cached policies expire.
    enqueue(0, 10);
    const sizes = [];
    const handler = async () => void (sizes.push(claimed().length) === 10 && limited.stop());
    const limited = worker(handler, { idleMs: Infinity });
    assert.deepEqual([await limited.run(), Math.max(...sizes)], [10, most]);
  });
}

test("a job of a group starts only when the one before it is settled", async () => {
  for (const value of range(0, 30)) msg.enqueue(db, topic, value, { group: `g${value % 6}` });
  const handler = async ({ value }) => assert.equal(jobs(`value % 6 = ${value % 6}`)[0], value);
  assert.deepEqual([await worker(handler).run(), errors], [30, []]);
});

for (const prefix of ["", "async "]) {
  test(`the event loop and the write lock are free between the jobs of a claim: ${prefix}handler`, async () => {
    enqueue(0, 21);
    other.exec("PRAGMA busy_timeout = 0");
    const write = other.prepare("INSERT INTO done VALUES (?)");
    const note = ({ value }) => {
      if (value > 5) assert.equal(column("SELECT max(value) FROM done")[0], value - 1);
      if (value >= 5 && value < 20) setImmediate(() => write.run(value));
    };
    assert.deepEqual([await worker(prefix ? async (job) => note(job) : note).run(), errors], [21, []]);
  });
}
