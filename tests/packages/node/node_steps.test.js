// job.step(), job.sleep(), job.wait() and job.progress() of the npm package. It runs as node.test.js does.
// The gate has no time for all of it. tests/drivers runs the rest too, by setting $MSG_SLOW_TESTS.
"use strict";
const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const { afterEach, beforeEach, test: anyTest } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const msg = require("sqlite-msg");
const driver = require("./node_driver.js");

const { LEASE_MS, PATIENCE_MS, block, codeOf, columnOf, inTransaction, open, openPair } = driver;
const { randomFrom, recordLate, skip, skipOwnClock } = driver;
const { test, storeTest } = driver.declarers(anyTest);
const target = process.env.MSG_TEST_TARGET;
const isLocal = target === "local";
const runsAll = Boolean(process.env.MSG_SLOW_TESTS);
const slowTest = runsAll ? test : anyTest.skip;
const serverTest = isLocal ? anyTest.skip : storeTest;
// `other` is a second connection, which sees only what is committed.
let db, other, topic, errors;

beforeEach(() => {
  topic = randomUUID();
  errors = [];
  [db, other] = openPair(`${topic}.db`, "steps");
  db.prepare("INSERT INTO msg_policies(topic, backoff_ms, max_attempts) VALUES (?, 0, 1)").run(topic);
});
afterEach(() => [db, other].forEach((connection) => connection.close()));

const column = (sql, ...parameters) => columnOf(other, sql, ...parameters);
const write = (value) => void db.prepare("INSERT INTO done VALUES (?)").run(value);
const written = () => column("SELECT value FROM done");
const steps = (id) => column("SELECT name FROM msg_steps WHERE id = ? ORDER BY name", id);
const jobs = (what) => column(`SELECT ${what} FROM msg_jobs WHERE topic = ? ORDER BY value`, topic);
const enqueue = (maxAttempts = 1) => msg.enqueue(db, topic, 1, { maxAttempts });
const run = (handler, options) =>
  new msg.Worker(db, topic, handler, { idleMs: 0, onError: (e) => errors.push(e), ...options }).run();
const arriveLate = (late) => recordLate(db, late, target, { queue: "steps" });
const fail = (message) => {
  throw new Error(message);
};

function assertErrors(...patterns) {
  assert.equal(errors.length, patterns.length, errors.map((error) => error.stack).join("\n"));
  patterns.forEach((pattern, i) => assert.match(String(errors[i]), pattern));
}

/** Makes a handler from a generator, which yields where an async handler would await. */
function synchronous(body) {
  return (job) => {
    const parts = body(job, (action) => action);
    let part = parts.next();
    while (!part.done) part = parts.next(part.value);
    return part.value;
  };
}

function asynchronous(body, adapt) {
  return async (job) => {
    const parts = body(job, adapt);
    let part = parts.next();
    while (!part.done) part = await Promise.resolve(part.value).then((v) => parts.next(v), (e) => parts.throw(e));
    return part.value;
  };
}

// The generator's second argument adapts a synchronous function to the kind of step under test.
const withCallback = (action) => async (...parameters) => () => action(...parameters);
const withPromise = (action) => (...parameters) => sleep(1).then(() => () => action(...parameters));
const KINDS = {
  "a synchronous handler": synchronous,
  "an async handler with async steps": (body) => asynchronous(body, withCallback),
  ...(runsAll && {
    "an async handler with synchronous steps": (body) => asynchronous(body, (action) => action),
    "functions that return promises": (body) => (job) => asynchronous(body, withPromise)(job),
  }),
};

class Money {
  #cents = 1999;
  get cents() {
    return this.#cents;
  }
}

const KEPT = [null, true, false, 0, 7, 0.1, 2 ** 60, Infinity, 2n ** 62n + 1n, "", "[1]", "it's ü"];
KEPT.push(Buffer.alloc(0), Buffer.from([0, 255]), [], { b: [1.5, null, "\ud800\0"], a: { $binary: "" } });
KEPT.push(5n, 2n ** 70n, "\ud800", new Date(0), [{ id: 1n, pdf: Buffer.from("P") }], { $date: "2030-01-31" });
const RESULTS = [
  ...KEPT.map((value) => [value, value]),
  [undefined, null],
  [-0, 0],
  [new Uint8Array([1]), Buffer.from([1])],
  [{ at: new Date(0), unset: undefined }, { at: new Date(0) }],
];

for (const [kind, handlerOf] of Object.entries(KINDS)) {
  test(`a wait returns its signal, and keeps a timeout: ${kind}`, async () => {
    const id = enqueue();
    const seen = [];
    const handler = handlerOf(function* (job) {
      seen.push([yield job.wait("early"), yield job.wait("late", 0)]);
      seen.push(yield job.wait("go", "3d"));
      yield job.sleep("rest", "1h");
    });
    assert.equal(msg.signal(other, id, "early", false), true);
    await run(handler);
    msg.signal(other, id, "late");
    assert.equal(msg.status(other, id).wait.signal, "go");
    const { sql, parameters } = msg.signalStatement(id, "go", { by: 7 });
    assert.deepEqual(column(sql, ...parameters), [1]);
    await run(handler);
    assertErrors();
    assert.deepEqual(seen, [[false, null], [false, null], { by: 7 }]);
    assert.equal(msg.status(other, id).wait.sleep, "rest");
  });

  for (const before of ["INSERT", "COMMIT"]) {
    serverTest(`a step adopts a late record that arrives before its ${before}: ${kind}`, async () => {
      enqueue();
      arriveLate({ step: "charge", result: "first", before });
      const handler = handlerOf(function* (job, as) {
        yield job.step("ship", as(write), yield job.step("charge", as(write), "second"));
      });
      assert.equal(await run(handler), 1, errors.at(-1));
      assert.deepEqual(written(), ["first"]);
    });
  }

  for (const [method, step] of [["sleep", "go"], ["wait", "signal:go:deadline"]]) {
    for (const until of [0, "1h"]) {
      serverTest(`a ${method} of ${until} adopts a late record of its deadline: ${kind}`, async () => {
        const id = enqueue();
        const deadline = Date.now() + 1_800_000;
        arriveLate({ step, result: deadline });
        await run(handlerOf(function* (job) {
          yield job[method]("go", until);
          fail("The handler has gone on.");
        }));
        assertErrors();
        assert.deepEqual(steps(id), [step]);
        assert.deepEqual(jobs(`abs(deliver_at - ${deadline}) < ${PATIENCE_MS}`), [1]); // The snooze itself takes time.
      });
    }
  }

  serverTest(`a sleep refuses a late record that is no deadline: ${kind}`, async () => {
    enqueue();
    arriveLate({ step: "rest", result: "receipt" });
    await run(handlerOf(function* (job) {
      yield job.sleep("rest", "1h");
    }));
    assertErrors(/Sleep 'rest' has no valid deadline/);
  });

  test(`a result is the same on the first run and on a replay: ${kind}`, async () => {
    enqueue(2);
    const seen = [];
    let calls = 0;
    const handler = handlerOf(function* (job, as) {
      for (const [i, [value]] of RESULTS.entries()) seen.push(yield job.step(`${i}`, as((v) => ++calls && v), value));
      if (job.attempts === 1) fail("again");
    });
    assert.equal(await run(handler), 1, errors.at(-1));
    assertErrors(/again/);
    assert.deepEqual(seen, [...RESULTS, ...RESULTS].map(([, expected]) => expected));
    assert.equal(calls, RESULTS.length);
  });

  test(`steps last through a retry, a snooze, death and a redrive: ${kind}`, async () => {
    const id = enqueue(2);
    const endings = [new Error("retry"), new msg.Snooze(0), new Error("dead")];
    const handler = handlerOf(function* (job, as) {
      for (const name of ["a", "b", "c", "d"].slice(0, 4 - endings.length)) {
        yield job.step(name, as(write), name);
        assert.ok(written().includes(name));
      }
      if (endings.length > 0) throw endings.shift();
      return () => write("end");
    });
    assert.equal(await run(handler), 0);
    assert.deepEqual([jobs("state"), steps(id)], [["dead"], ["a", "b", "c"]]);
    column("SELECT msg_redrive(?)", topic);
    assert.equal(await run(handler), 1);
    assertErrors(/retry/, /dead/);
    assert.deepEqual([written(), steps(id)], [["a", "b", "c", "d", "end"], []]);
  });

  test(`a function's error undoes its writes, and the handler may catch it: ${kind}`, async () => {
    const id = enqueue();
    const handler = handlerOf(function* (job, as) {
      try {
        yield job.step("card", as(() => write("card") ?? fail("declined")));
      } catch (error) {
        yield job.step("invoice", as(write), error.message);
      }
      yield job.step("undone", as(() => write("undone") ?? db.exec("ROLLBACK; BEGIN") ?? null));
    });
    await run(handler);
    assertErrors(/ended the worker's transaction/);
    assert.deepEqual([written(), steps(id)], [["declined"], ["failed:card", "invoice"]]);
  });

  test(`a refused step ends the attempt in spite of a catch: ${kind}`, async () => {
    const returning = (value) => (job, as) => job.step("x", as(() => write("lost") ?? value));
    const named = (name) => (job) => job.step(name, () => errors.push("The function ran."));
    const catchInnerSleep = (job) => assert.throws(() => job.sleep("y", 1)) ?? write("lost");
    const cases = [
      [returning(NaN), /result of step 'x', which is NaN/],
      [returning(new Date(NaN)), /result of step 'x', which is Invalid Date/],
      [returning({ a: new Map() }), /'a' in the result of step 'x'/],
      [returning([new Money()]), /'0' in the result of step 'x', which is of type Money/],
      [named("failed:x"), /marks a failure/],
      [returning("x".repeat(2 ** 20 + 1)), /msg: TOOBIG/],
      [returning(async () => {}), /commit callback is async/],
      [returning(() => sleep(1)), /commit callback returned a promise/],
      [(job, as) => job.step("first", as(write), "lost"), /two steps named 'first'/],
      [(job) => job.step("x", 7), /must be a function/],
      [(job) => job.sleep("x", "soon"), /sleep 'x' must be a duration/],
      [(job) => job.sleep("x", Date.now()), /sleep 'x' is \d+ ms, which is more than ten years/],
      [(job) => job.wait("x", `${Date.now()}`), /more than ten years/],
      [(job) => job.sleep("x", Infinity), /no valid deadline/],
      [(job) => job.sleep("x", new Date(NaN)), /no valid deadline/],
      [(job, as) => job.step("x", as(catchInnerSleep), job), /'y' is inside step 'x'/],
      ...["", "ü".repeat(128), "\0", 7].map((name) => [named(name), /1 to 255 bytes/]),
    ];
    msg.enqueueMany(db, topic, cases.keys());
    const handler = handlerOf(function* (job, as) {
      yield job.step("first", as(() => 1));
      for (const call of [cases[job.value][0], () => job.step("later", as(write), "lost")]) {
        try {
          yield call(job, as);
        } catch {}
      }
    });
    assert.equal(await run(handler), 0);
    assertErrors(...cases.map(([, pattern]) => pattern));
    assert.deepEqual([written(), jobs("id").map(steps)], [[], cases.map(() => ["first"])]);
  });

  test(`a step whose result cannot be stored is not repeated: ${kind}`, async () => {
    const [results, calls] = [[NaN, { a: new Map() }, new Money(), "x".repeat(2 ** 20 + 1)], []];
    msg.enqueueMany(db, topic, results.keys(), { maxAttempts: 3 });
    const handler = handlerOf(function* (job, as) {
      yield job.step("charge", as(() => calls.push(job.value) && results[job.value]));
    });
    assert.equal(await run(handler), 0);
    assert.deepEqual([calls, jobs("state || attempts")], [[...results.keys()], results.map(() => "dead1")]);
  });

  test(`a step whose claim is lost commits nothing: ${kind}`, async () => {
    const id = enqueue(2);
    const handler = handlerOf(function* (job, as) {
      const lose = () => db.prepare("DELETE FROM msg_jobs WHERE id = ?").run(job.id) && write("lost");
      worker.stop();
      for (const name of ["a", "b"]) {
        try {
          yield job.step(name, as(lose));
        } catch {}
      }
    });
    const worker = new msg.Worker(db, topic, handler, { onError: (error) => errors.push(error) });
    assert.equal(await worker.run(), 0);
    assertErrors(/msg: LOCKED/);
    assert.deepEqual([written(), steps(id)], [[], []]);
  });

  test(`a sleep keeps its deadline, costs no attempt, and cannot be caught: ${kind}`, async () => {
    const id = enqueue();
    let until = "1h";
    const handler = handlerOf(function* (job, as) {
      yield job.sleep("past", -5);
      yield job.sleep("earlier", new Date(0));
      for (const call of [() => job.sleep("wait", until), () => job.step("ship", as(write), "shipped")]) {
        try {
          yield call();
        } catch (cause) {
          if (until === 0) throw new msg.Reject("wrapped", { cause });
        }
      }
      return () => write("end");
    });
    const startedAt = Date.now();
    await run(handler);
    const [deadline] = column("SELECT result FROM msg_steps WHERE id = ? AND name = 'wait'", id);
    assert.ok(deadline >= startedAt + 3_600_000 && deadline <= Date.now() + 3_600_000);
    db.prepare("UPDATE msg_jobs SET state = 'ready' WHERE id = ?").run(id);
    until = 0;
    await run(handler);
    assert.ok(Math.abs(jobs("deliver_at")[0] - deadline) < PATIENCE_MS);
    assert.deepEqual([jobs("state || attempts"), written(), errors], [["delayed0"], [], []]);
  });

  test(`a later run gets the failure that the handler has caught and gone past: ${kind}`, async () => {
    const nextCalls = [(job) => job.step("other", () => 1), (job) => job.sleep("rest", 0), (job) => job.wait("go", 0)];
    msg.enqueueMany(db, topic, nextCalls.keys(), { maxAttempts: 2 });
    const [calls, caught] = [[], []];
    const decline = (value) => {
      calls.push(value);
      throw Object.assign(new RangeError("declined"), { code: "E_CARD", password: "secret" });
    };
    const handler = handlerOf(function* (job, as) {
      try {
        yield job.step("charge", as(decline), job.value);
      } catch (error) {
        if (job.attempts === 2) caught.push([error instanceof msg.StepFailed, error.name, error.message, error.code]);
      }
      yield nextCalls[job.value](job);
      const stored = column("SELECT result FROM msg_steps WHERE id = ? AND name = 'failed:charge'", job.id);
      assert.deepEqual(stored.map(JSON.parse), [{ name: "RangeError", message: "declined", code: "E_CARD" }]);
      if (job.attempts === 1) fail("again");
    });
    assert.equal(await run(handler), 3, errors.at(-1));
    assertErrors(/again/, /again/, /again/);
    assert.deepEqual([calls, caught], [[0, 1, 2], Array(3).fill([true, "RangeError", "declined", "E_CARD"])]);
  });

  test(`a stored failure that escapes makes a dead letter, until it is deleted: ${kind}`, async () => {
    const id = enqueue(5);
    let calls = 0;
    const handler = handlerOf(function* (job, as) {
      try {
        yield job.step("ship", as(() => ++calls === 1 && fail("no courier")));
      } catch (error) {
        yield job.step("refund", as(write), "refunded");
        throw error;
      }
    });
    await run(handler);
    assertErrors(/^Error: no courier/, /Step 'ship' has failed .* delete 'failed:ship' .* Error: no courier/);
    assert.deepEqual([jobs("state || attempts"), calls, written()], [["dead2"], 1, ["refunded"]]);
    db.prepare("DELETE FROM msg_steps WHERE id = ? AND name = 'failed:ship'").run(id);
    column("SELECT msg_redrive(?)", topic);
    assert.deepEqual([await run(handler), calls], [1, 2]);
  });

  test(`a caught failure that no step follows is retried: ${kind}`, async () => {
    enqueue(2);
    const handler = handlerOf(function* (job, as) {
      try {
        yield job.step("charge", as(() => (job.attempts === 1 ? fail("declined") : write("charged"))));
      } catch (cause) {
        throw new Error("wrapped", { cause });
      }
    });
    assert.deepEqual([await run(handler), written()], [1, ["charged"]]);
  });

  test(`a step that throws Snooze postpones its job, and is no failure: ${kind}`, async () => {
    enqueue();
    const endings = [new msg.Snooze(0)];
    const handler = handlerOf(function* (job, as) {
      try {
        yield job.step("charge", as(() => (endings.length > 0 ? assert.fail(endings.pop()) : write("charged"))));
      } catch {
        yield job.step("fallback", as(write), "lost");
      }
    });
    assert.deepEqual([await run(handler), errors, written()], [1, [], ["charged"]]);
  });
}

test("a job goes on after its sleep", async () => {
  enqueue();
  const handler = async (job) => {
    const chargedAt = await job.step("charge", () => write("charged") ?? Date.now());
    await job.sleep("wait", 100);
    worker.stop();
    await job.step("ship", write, Date.now() - chargedAt >= 100 ? "shipped" : "early");
  };
  const worker = new msg.Worker(db, topic, handler, { onError: (error) => errors.push(error) && worker.stop() });
  assert.deepEqual([await worker.run(), written(), errors], [1, ["charged", "shipped"], []]);
});

test("a postponed async handler runs no catch or finally block", async () => {
  const pauses = [
    (job) => job.sleep("rest", "1h"),
    (job) => job.wait("go"),
    (job) => job.step("limited", async () => Promise.reject(new msg.Snooze("1h"))),
    (job) => Promise.all([job.step("slow", withPromise(write), "slow"), job.sleep("rest", "1h"), job.wait("go")]),
    (job) => job.sleep("rest", "1h").catch(() => errors.push("The callback ran.")),
  ];
  msg.enqueueMany(db, topic, pauses.keys());
  const handler = async (job) => {
    try {
      await pauses[job.value](job);
    } finally {
      errors.push("The block ran.");
    }
  };
  await run(handler);
  db.prepare("UPDATE msg_jobs SET state = 'ready' WHERE topic = ?").run(topic); // Now the deadlines are stored.
  await run(handler);
  assert.deepEqual([errors, written(), jobs("state || attempts")], [[], ["slow"], pauses.map(() => "delayed0")]);
});

test("a step that finds its job timed out or lost runs no catch block", async () => {
  const overrun = async () => {
    skip(LEASE_MS / 2);
    await sleep(20);
  };
  const parts = [
    (job) => job.step("slow", overrun).then(() => job.sleep("rest", "1h")),
    (job) => job.step("slow", overrun).then(() => job.step("next", write, "late")),
    (job) => job.step("cancelled", async () => void msg.cancel(other, job.id)),
  ];
  msg.enqueueMany(db, topic, parts.keys());
  const caught = [];
  const handler = async (job) => {
    try {
      await parts[job.value](job);
    } catch (error) {
      caught.push(error);
    }
  };
  await run(handler, { timeoutMs: LEASE_MS / 2, leaseMs: "1h" });
  assertErrors(/exceeded its timeout/, /exceeded its timeout/, /LOCKED/);
  assert.deepEqual([caught, written(), jobs("state")], [[], [], ["dead", "dead"]]);
});

test("a branch that outlives its postponed attempt stops at its next step", async () => {
  enqueue();
  let goOn;
  const branch = async (job) => {
    await new Promise((resolve) => (goOn = resolve));
    await job.step("late", write, "lost");
  };
  await run(async (job) => Promise.all([branch(job).catch((error) => errors.push(error)), job.sleep("rest", "1h")]));
  await sleep(10, goOn());
  assert.deepEqual([errors, written(), jobs("state")], [[], [], ["delayed"]]);
});

test("a failure beside a sleep fails the attempt, also if another step awaits it", async () => {
  const handlers = [
    async (job) => {
      const first = job.step("first", async () => fail("boom"));
      await Promise.all([job.step("second", async () => await first), job.sleep("rest", "1h")]);
    },
    async (job) => Promise.all([job.step("first", async () => fail("boom")).then(write), job.sleep("rest", "1h")]),
  ];
  for (const handler of handlers) await run(handler, enqueue() && {});
  assertErrors(/boom/, /boom/);
});

test("a sleep inside a transaction is rejected, so that the transaction ends", async (t) => {
  db.exec("PRAGMA busy_timeout = 20");
  const timer = setInterval(() => inTransaction(other) && skipOwnClock(30_000), 50);
  t.after(() => clearInterval(timer));
  for (const connection of [db, other]) {
    enqueue(3);
    await run(async (job) => {
      connection.exec("BEGIN IMMEDIATE");
      try {
        await job.sleep("rest", "1h");
      } finally {
        connection.exec("ROLLBACK");
      }
    });
  }
  assert.deepEqual(jobs("state || attempts"), ["dead1", "dead1"]);
  for (const reason of jobs("reason")) assert.match(reason, /a transaction or an iterator has stayed open/);
});

test("a sleep waits out the lock of another connection", async () => {
  enqueue();
  db.exec("PRAGMA busy_timeout = 10");
  const handler = async (job) => {
    other.exec("BEGIN IMMEDIATE");
    await job.sleep("rest", "1h").finally(() => errors.push("The sleep has settled."));
  };
  await run(handler, { onError: (error) => errors.push(codeOf(error)) === 2 && other.exec("COMMIT") });
  assert.deepEqual([new Set(errors), jobs("state || attempts")], [new Set(["SQLITE_BUSY"]), ["delayed0"]]);
});

test("steps that have run in parallel are retried, although the handler has gone past their failures", async () => {
  enqueue(2);
  const handler = async (job) => {
    const send = (name) => (job.attempts === 1 ? fail(name) : write(name));
    const sent = await Promise.allSettled(["a", "b"].map((name) => job.step(name, withPromise(send), name)));
    await job.step("report", () => {});
    if (sent.some(({ reason }) => reason)) fail("again");
  };
  assert.deepEqual([await run(handler), written().sort()], [1, ["a", "b"]]);
});

test("a loop that repeats a failed step's name makes a dead letter once that failure is stored", async () => {
  enqueue(5);
  await run(async (job) => {
    for (const round of [1, 2]) await job.step("charge", () => fail("declined")).catch(() => job.sleep(`${round}`, 0));
  });
  assertErrors(/two steps named 'charge'. In a loop/);
  assert.deepEqual(jobs("state || attempts"), ["dead1"]);
});

test("a step that an earlier release has stored reads as it did", async () => {
  const id = enqueue();
  const json = '{"big":1152921504606847000,"at":{"$date":"2030-01-31T00:00:00.000Z"}}';
  const handler = async (job) => {
    db.prepare("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'old', json(?))").run(id, job.token, json);
    assert.deepEqual(await job.step("old", () => null), JSON.parse(json));
  };
  assert.equal(await run(handler), 1, errors[0]);
});

test("a step refuses uncommitted writes and sends, also on a replay", async () => {
  const before = [() => write("lost"), () => msg.enqueue(db, `${topic}.lost`, 1), () => msg.send(db, topic, 1)];
  for (const action of before) {
    enqueue(3);
    await run((job) => {
      if (job.attempts !== 2) action();
      job.step("a", write, "a");
      action();
      job.sleep("b", 0);
    });
  }
  assertErrors(...before.flatMap(() => ["a", "b", "a"].map((name) => RegExp(`writes before step '${name}'`))));
  assert.deepEqual(written(), ["a", "a", "a"]);
  assert.deepEqual(column("SELECT id FROM msg_jobs WHERE topic = ?", `${topic}.lost`), []);
});

slowTest("reads, progress and renewals are not the handler's writes", async () => {
  enqueue();
  const handler = (job) => {
    const until = () => db.prepare("SELECT until FROM msg_locks WHERE id = ?").get(job.id).until;
    job.progress(msg.status(db, job.id).attempts);
    const [first, end] = [until(), Date.now() + PATIENCE_MS];
    skip(LEASE_MS / 2);
    for (; !job.signal.aborted && until() === first; block(20)) assert.ok(Date.now() < end);
    job.step("a", write, "a");
  };
  assert.deepEqual([await run(handler, { leaseMs: LEASE_MS }), errors, written()], [1, [], ["a"]]);
});

test("a step waits for the application's transaction, but refuses one that does not end", async () => {
  enqueue();
  const handler = async (job) => {
    db.exec("BEGIN");
    setTimeout(() => db.exec("ROLLBACK"), 30);
    await job.step("a", write, "a");
    db.exec("PRAGMA busy_timeout = 50");
    for (const _ of db.prepare("VALUES (1), (2)").iterate()) await job.step("b", write, "b");
  };
  await run(handler);
  assertErrors(/a transaction or an iterator open. End it before step 'b'/);
  assert.deepEqual(written(), ["a"]);
});

test("a locked file repeats no step and costs no attempt", async () => {
  enqueue();
  let calls = 0;
  const charge = async () => {
    db.exec("PRAGMA busy_timeout = 10");
    other.exec("BEGIN IMMEDIATE");
    return () => write(++calls);
  };
  const onError = (error) => errors.push(codeOf(error)) && inTransaction(other) && other.exec("COMMIT");
  assert.equal(await run(async (job) => job.step("charge", charge), { onError }), 1);
  assert.deepEqual([new Set(errors), written()], [new Set(["SQLITE_BUSY"]), [1]]);
});

test("a synchronous handler that loses the write lock after a step runs again for free", async () => {
  enqueue();
  const prepare = db.prepare.bind(db);
  let isDue = false;
  // The other connection takes the lock just before the worker begins again.
  db.prepare = (sql) => {
    const statement = prepare(sql);
    for (const name of sql === "BEGIN IMMEDIATE" ? ["run", "all"] : []) {
      const method = statement[name].bind(statement);
      statement[name] = (...parameters) => {
        if (!isDue) return method(...parameters);
        isDue = false;
        other.exec("BEGIN IMMEDIATE");
        db.exec("PRAGMA busy_timeout = 0");
        try {
          return method(...parameters);
        } finally {
          db.exec("PRAGMA busy_timeout = 5000");
          other.exec("COMMIT");
        }
      };
    }
    return statement;
  };
  let runs = 0;
  const handler = (job) => {
    runs++;
    try {
      job.step("a", () => write("a") ?? (isDue = true));
    } catch {}
    write(`run ${runs}`);
  };
  assert.deepEqual([await run(handler), errors, written()], [1, [], ["a", "run 2"]]);
});

test("steps run in parallel, each with its own writes, and a failure waits for the others", async () => {
  msg.enqueueMany(db, topic, [0, 1, 2], { maxAttempts: 2 });
  const calls = [];
  const handler = async (job) => {
    const action = async (name, ms) => {
      calls.push(`${job.value}${name}`);
      await sleep(ms);
      return () => write(`${job.value}${name}`) ?? (name === "b" && job.attempts === 1 ? fail("b") : name);
    };
    const results = await Promise.all([job.step("a", action, "a", 30), job.step("b", action, "b", 1)]);
    assert.deepEqual(results, ["a", "b"]);
  };
  assert.equal(await run(handler, { concurrency: 3 }), 3);
  assertErrors(/b$/, /b$/, /b$/);
  assert.deepEqual(calls.sort(), ["0a", "0b", "0b", "1a", "1b", "1b", "2a", "2b", "2b"]);
  assert.deepEqual(written().sort(), ["0a", "0b", "1a", "1b", "2a", "2b"]);
});

test("a step inside another is refused after an await too", async () => {
  const id = enqueue();
  await run(async (job) => job.step("outer", () => sleep(1).then(() => job.step("inner", write, "lost"))));
  assertErrors(/'inner' is inside step 'outer'/);
  assert.deepEqual([written(), steps(id)], [[], []]);
});

test("the worker waits for a step that is not awaited, and does not miss its failure", async () => {
  enqueue(3);
  let late;
  const handler = async (job) => {
    late = job;
    const first = job.step("a", withPromise(write), "a");
    if (job.attempts === 1) first.then(() => job.step("b", withPromise(write), "b"));
    job.step("c", withPromise(() => (job.attempts < 3 ? fail("unseen") : write("c"))));
    if (job.attempts === 2) await job.sleep("wait", "1h");
    return () => write("end");
  };
  assert.equal(await run(handler), 1);
  assertErrors(/unseen/, /unseen/);
  assert.deepEqual(written(), ["a", "b", "c", "end"]);
  assert.throws(() => late.step("d", write, "d"), /after the end of job \w+'s handler/);
});

test("a sleep that is not awaited makes a dead letter, and no step follows it", async () => {
  const handlers = [
    async (job) => void job.sleep("rest", "1h"),
    async (job) => job.sleep("rest", "1h") && job.step("ship", write, "lost"),
    async (job) => job.sleep("rest", "1h") && (() => write("lost")),
    async (job) => job.sleep("rest", "1h") && job.completeStatement(),
    async (job) => job.sleep("rest", "1h") && fail("later"),
    async (job) => [1].forEach(async () => await job.sleep("rest", "1h")),
  ];
  msg.enqueueMany(db, topic, handlers.keys(), { maxAttempts: 2 });
  await run(async (job) => handlers[job.value](job));
  assertErrors(...handlers.map(() => /sleep 'rest' was not awaited/));
  assert.deepEqual([written(), jobs("state || attempts")], [[], handlers.map(() => "dead1")]);
});

test("a synchronous handler fails with an async step, which is still recorded", async () => {
  for (const adapt of [withCallback, withPromise]) {
    const id = enqueue();
    await run((job) => job.step("a", adapt(write), "a") && write("lost"));
    assert.deepEqual(steps(id), ["a"]);
  }
  assertErrors(/Make the handler async/, /Make the handler async/);
  assert.deepEqual(written(), ["a", "a"]);
});

test("a step that ends after the timeout is recorded unless the handler has its signal", async () => {
  const endings = {
    unaware: () => sleep(20),
    told: ({ signal }) => signal.aborted || once(signal, "abort"),
    "told in its callback": (job) => () => job.signal.aborted,
  };
  const ids = Object.keys(endings).map((name) => msg.enqueue(db, topic, name, { maxAttempts: 1 }));
  const handler = async (job) => {
    await job.step("slow", async () => {
      skip(LEASE_MS / 2);
      return endings[job.value](job);
    });
    await job.step("next", write, "lost");
  };
  await run(handler, { timeoutMs: LEASE_MS / 2, leaseMs: "1h" });
  assertErrors(...ids.map(() => /exceeded its timeout/));
  assert.deepEqual([written(), ids.map(steps)], [[], [["slow"], [], []]]);
});

slowTest("after its timeout a hung step keeps neither its job nor the worker", async () => {
  enqueue();
  // A job is given up after two thirds of its lease. They pass once the worker's transaction has ended.
  const hang = () => new Promise(() => setImmediate(skip, 0.7 * LEASE_MS));
  await run(async (job) => void job.step("hung", hang), { timeoutMs: 500, leaseMs: LEASE_MS });
  assertErrors(/exceeded its timeout/);
  assert.deepEqual(jobs("state"), ["dead"]);
});

slowTest("a full disk in a step ends the worker and costs no attempt", async () => {
  enqueue();
  db.exec("PRAGMA max_page_count = 500");
  for (const handlerOf of Object.values(KINDS)) {
    const handler = handlerOf(function* (job, as) {
      yield job.step("a", as(() => void db.exec("INSERT INTO done VALUES (zeroblob(10000000))")));
    });
    await assert.rejects(run(handler), (error) => codeOf(error) === "SQLITE_FULL");
  }
  assert.deepEqual([jobs("state || attempts"), errors], [["ready0"], []]);
});

const progressOf = ({ id }) => msg.status(other, id).progress;

/** Blocks the event loop, and calls `report` until another connection sees a progress. */
function reportUntilSeen(job, report) {
  const end = Date.now() + PATIENCE_MS;
  for (let i = 0; progressOf(job) === undefined && Date.now() < end; i++, block(20)) report(i);
  return progressOf(job);
}

storeTest("progress shows while a handler waits, and while it never yields", async () => {
  const seen = [];
  const end = (value) => seen.push(value) && fail("ends");
  const handlers = [
    async (job) => {
      job.progress(0); // The next value has to wait for a second, and no further report carries it.
      job.progress({ done: [1, true] });
      for (let ms = 0; !progressOf(job) && ms < PATIENCE_MS; ms += 20) await sleep(20);
      end(progressOf(job));
    },
    async (job) => end(reportUntilSeen(job, () => job.progress(12.5))),
    // On the local store a synchronous handler holds the write lock, except when a step has committed.
    (job) => end(reportUntilSeen(job, (i) => job.progress("half") ?? (isLocal && job.step(`${i}`, () => {})))),
  ];
  for (const handler of handlers) {
    const id = enqueue();
    await run(handler);
    assert.ok(!("progress" in msg.status(db, id)));
  }
  assertErrors(/ends/, /ends/, /ends/);
  assert.deepEqual(seen, [{ done: [1, true] }, 12.5, "half"]);
});

test("progress does not outdate the snapshot of a handler that has read", async () => {
  enqueue();
  const handler = async (job) => {
    db.exec("BEGIN");
    try {
      db.prepare("SELECT count(*) FROM done").get();
      for (let i = 0; i < 15; i++) await sleep(100, job.progress(i)); // A report is due after a second at most.
      write("after a read");
    } finally {
      db.exec("COMMIT");
    }
  };
  assert.deepEqual([await run(handler), errors, written()], [1, [], ["after a read"]]);
});

test("progress that cannot be stored is an error", async () => {
  const values = ["x".repeat(5000), NaN, new Set()];
  msg.enqueueMany(db, topic, values.keys());
  await run((job) => job.progress(null) ?? job.progress(values[job.value]));
  assertErrors(/msg: TOOBIG/, /the job's progress, which is NaN/, /the job's progress, which is of type Set/);
});

/** The program of a worker that dies at a random place: in a step, between two, or at any moment. */
function dyingWorker(target, topic, seed) {
  const msg = require("sqlite-msg");
  const db = require("./node_driver.js").open(`${topic}.db`);
  msg.load(db, target, { queue: "steps" });
  db.exec("PRAGMA synchronous = off");
  const random = randomFrom(seed);
  const die = () => (random() < 0.2 ? process.exit() : process.kill(process.pid, "SIGKILL"));
  const mayDie = () => random() < 0.01 && (random() < 0.3 ? setTimeout(die, 5 * random()) : die());
  const write = (job, i) => {
    db.prepare("INSERT INTO done VALUES (?)").run(`${job.value}.${i}`);
    mayDie();
    return i;
  };
  const synchronous = (job) => {
    for (let i = 0; i < 5; i++) mayDie(job.step(`${i}`, write, job, i));
  };
  const asynchronous = async (job) => {
    for (let i = 0; i < 2; i++) mayDie(await job.step(`${i}`, write, job, i));
    await Promise.all([2, 3, 4].map((i) => job.step(`${i}`, async () => () => write(job, i))));
  };
  const [handler, options] = [[synchronous], [asynchronous, { concurrency: 3 }], [synchronous, { batch: 1 }]][seed % 3];
  new msg.Worker(db, topic, handler, { ...options, leaseMs: 500, idleMs: 100, onError() {} }).run();
}

slowTest("with workers that are killed, each step's row is written exactly once", async () => {
  const count = isLocal ? 1000 : 200;
  msg.enqueueMany(db, topic, Array(count).keys(), { maxAttempts: 1000 });
  let [seed, kills] = [0, 0];
  // In Node.js, process.exit() can wait for ever for a compiler thread of V8 that needs a garbage collection.
  const flags = process.versions.bun ? [] : ["--single-threaded"];
  const keepRunning = async () => {
    while (jobs("state").some((state) => state !== "dead")) {
      const parameters = JSON.stringify([target, topic, 7919 * ++seed]);
      const program = `${randomFrom}; (${dyingWorker})(...${parameters})`;
      const child = spawn(process.execPath, [...flags, "-e", program], { stdio: "inherit" });
      const [code, signal] = await once(child, "exit");
      if (signal === "SIGKILL") kills++;
      else assert.equal(code, 0);
    }
  };
  await Promise.all([keepRunning(), keepRunning()]);
  const expected = [...Array(count).keys()].flatMap((job) => [0, 1, 2, 3, 4].map((i) => `${job}.${i}`));
  assert.deepEqual([written().sort(), jobs("state")], [expected.sort(), []]);
  assert.ok(kills >= 3, `Only ${kills} workers were killed.`);
});

test("a wait ignores a signal that a transaction on its connection rolls back", async () => {
  const id = enqueue();
  await run(async (job) => {
    db.exec("BEGIN IMMEDIATE");
    msg.signal(db, id, "go");
    const answer = job.wait("go");
    db.exec("ROLLBACK");
    write(await answer);
  });
  assertErrors();
  assert.deepEqual([written(), msg.status(other, id).wait.signal], [[], "go"]);
});

test("a wait that is not awaited, raced or repeated fails its job", async () => {
  const handlers = [
    async (job) => job.wait("go") && (await job.step("pay", async () => write("paid"))),
    async (job) => job.wait("go") && (() => write("paid")),
    async (job) => Promise.race([job.wait("go"), job.wait("never")]),
    async (job) => Promise.race([job.wait("go"), job.sleep("timer", "1h")]),
    async (job) => [await job.wait("go"), await job.wait("go")],
  ];
  for (const handler of handlers) {
    msg.signal(db, enqueue(2), "go", false);
    await run(handler);
  }
  assertErrors(...Array(4).fill(/'go' was not awaited/), /already waited/, /already waited/);
  assert.deepEqual(written(), []);
});

test("a wait may run beside a step", async () => {
  const id = enqueue();
  const handler = async (job) => write(String(await Promise.all([job.step("a", async () => 1), job.wait("go")])));
  await run(handler);
  msg.signal(db, id, "go", 2);
  await run(handler);
  assertErrors();
  assert.deepEqual(written(), ["1,2"]);
});

test("a signal needs a job, and a value that is not missing", () => {
  const id = enqueue();
  assert.equal(msg.signal(db, "no id", "go"), false);
  assert.throws(() => msg.signal(db, id, "go", undefined), /undefined/);
  assert.throws(() => msg.signal(db, id, "go", null), /take for a timeout/);
  assert.deepEqual(column("SELECT name FROM msg_signals WHERE id = ?", id), []);
});
