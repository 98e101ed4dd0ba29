// The worker leaves the event loop free, stops for a signal, and lets no job hold up others.
// This file runs as node.test.js does.
"use strict";
const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const fs = require("node:fs");
const { afterEach, beforeEach, test: anyTest } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const threads = require("node:worker_threads");
const msg = require("sqlite-msg");
const { LEASE_MS, PATIENCE_MS, columnOf, declarers, inTransaction, open, openPair, skip, skipOwnClock, until } =
  require("./node_driver.js");

const { test, storeTest } = declarers(anyTest);
const target = process.env.MSG_TEST_TARGET;
const isLocal = target === "local";
// `other` is a second connection, which sees only what is committed.
let db, other, topic, errors;

beforeEach(() => {
  topic = randomUUID();
  errors = [];
  [db, other] = openPair(`${topic}.db`, "loop");
  db.prepare("INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES (?, '1h', '1h')").run(topic);
});
afterEach(() => [db, other].forEach((connection) => connection.close()));

const column = (sql, ...parameters) => columnOf(other, sql, ...parameters);
const write = (value) => void db.prepare("INSERT INTO done VALUES (?)").run(value);
const written = () => column("SELECT value FROM done ORDER BY 1");
const jobs = (what) => column(`SELECT ${what} FROM msg_jobs WHERE topic = ? ORDER BY value`, topic);
const worker = (handler, options) =>
  new msg.Worker(db, topic, handler, { idleMs: 0, onError: (e) => errors.push(e), ...options });

/** Returns a function whose promises resolve together, once it has been called `count` times. */
function barrier(count, onOpen = () => {}) {
  let open;
  const opened = new Promise((resolve) => (open = resolve));
  return () => (--count === 0 && (onOpen(), open()), opened);
}

/** Returns a handler that ends in one of four ways, which the job's value names. */
function endingHandler(waitForAll, calls = []) {
  return async (job) => {
    await waitForAll();
    if (job.value === "fail") throw new Error("planned");
    if (job.value === "step") await job.step("a", () => calls.push("step") && write("step"));
    return job.value === "callback" ? () => calls.push("callback") && write("callback") : 7;
  };
}

const ENDINGS = ["callback", "fail", "return", "step"];

test("a wait for the write lock leaves the event loop free", async () => {
  db.exec("PRAGMA busy_timeout = 600000");
  msg.enqueueMany(db, topic, ENDINGS);
  // Only a timer frees the lock.
  const lock = () => other.exec("BEGIN IMMEDIATE") & setTimeout(() => other.exec("COMMIT"), 100);
  assert.equal(await worker(endingHandler(barrier(4, lock)), { concurrency: 4 }).run(), 3);
  assert.deepEqual([written(), errors.map(String)], [["callback", "step"], ["Error: planned"]]);
  assert.equal(Object.values(db.prepare("PRAGMA busy_timeout").get())[0], 600000);
});

test("result() leaves the event loop free while a file without WAL is locked", async (t) => {
  const plain = [open(`${topic}-plain.db`), open(`${topic}-plain.db`)];
  t.after(() => plain.forEach((connection) => connection.close()));
  msg.load(plain[0], target, { queue: "loop" });
  plain[0].exec("PRAGMA busy_timeout = 600000; BEGIN");
  const id = msg.enqueue(plain[0], topic, 1);
  const waiting = msg.result(plain[0], id).catch((error) => error); // The thread cannot see this job yet.
  await sleep(300);
  plain[0].exec("COMMIT");
  plain[1].exec("BEGIN EXCLUSIVE");
  await sleep(300);
  plain[1].exec("COMMIT");
  plain[0].prepare("SELECT msg_reject(id, 'no', token) FROM msg_claim(?)").all(topic);
  assert.equal((await waiting).name, "JobFailed");
});

test("finished jobs share a commit, and one that is lost fails alone", async () => {
  const values = [...Array(120).keys()];
  const ids = values.map((value) => msg.enqueue(db, topic, value));
  const resultOf = (value) => [value, { value }, `${value}`][value % 7 ? 0 : 1 + (value % 2)];
  const waitForAll = barrier(values.length, () => msg.cancel(other, ids[0]));
  const handler = async (job) => waitForAll().then(() => resultOf(job.value));
  assert.equal(await worker(handler, { concurrency: values.length }).run(), values.length - 1);
  assert.deepEqual(ids.slice(1).map((id) => msg.status(db, id).result), values.slice(1).map(resultOf));
  assert.deepEqual(errors.map((error) => /msg: LOCKED/.test(error)), [true]);
});

test("a finished job that is lost gets the same error however old its claim is", async () => {
  msg.enqueue(db, topic, 1);
  const handler = async (job) => {
    msg.cancel(other, job.id);
    await sleep(300); // The extension learns of the loss.
    skipOwnClock(LEASE_MS / 2);
  };
  assert.equal(await worker(handler, { leaseMs: LEASE_MS }).run(), 0);
  assert.deepEqual(errors.map((error) => /msg: LOCKED/.test(error) || String(error)), [true]);
});

test("a finished job waits for the open transaction, but not for a gap between transactions", async () => {
  const id = msg.enqueue(db, topic, 1);
  const running = worker(async () => void db.exec("BEGIN; INSERT INTO done VALUES (1)")).run();
  await until(() => inTransaction(db));
  await sleep(200);
  assert.equal(msg.status(other, id).state, "claimed");
  db.exec("COMMIT; BEGIN");
  assert.equal(await running, 1);
  db.exec("COMMIT");
});

test("short transactions without a gap do not fail a step", async () => {
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  const handler = async (job) => {
    db.exec("PRAGMA busy_timeout = 1000; BEGIN");
    const traffic = setInterval(() => db.exec("INSERT INTO done VALUES (1); COMMIT; BEGIN"), 5);
    await job.step("a", async () => clearInterval(traffic) ?? void db.exec("COMMIT"));
  };
  assert.deepEqual([await worker(handler).run(), errors], [1, []]);
});

/** The program of a proxy. In the mode "ask", it passes data on only when the main thread has answered. */
function proxyThread() {
  const net = require("node:net");
  const { parentPort, workerData } = require("node:worker_threads");
  const held = [];
  parentPort.on("message", () => held.shift()());
  const pass = (source, sink) => {
    source.on("error", () => {}).on("close", () => sink.destroy());
    source.on("data", (data) => {
      if (workerData.mode[0] === 2) return source.destroy();
      if (workerData.mode[0] === 0 && held.length === 0) return sink.write(data);
      held.push(() => sink.write(data));
      parentPort.postMessage("ask");
    });
  };
  const server = net.createServer((client) => {
    const upstream = net.connect(workerData.port, workerData.host);
    pass(client, upstream);
    pass(upstream, client);
  });
  server.listen(0, "127.0.0.1", () => parentPort.postMessage(server.address().port));
}

/** Connects `db` to the server through a proxy, and returns the function that sets its mode. */
async function useProxy(onAsk = () => {}) {
  const [url, mode] = [new URL(target), new Int32Array(new SharedArrayBuffer(4))];
  const workerData = { host: url.hostname, port: Number(url.port), mode };
  const proxy = new threads.Worker(`(${proxyThread})()`, { eval: true, workerData, execArgv: [] });
  const [port] = await once(proxy, "message");
  proxy.on("message", () => (onAsk(), proxy.postMessage("go"))).unref();
  db.close();
  db = open(`${topic}-proxy.db`);
  db.exec("PRAGMA journal_mode = wal; CREATE TABLE done(value)");
  msg.load(db, `mongodb://127.0.0.1:${port}${url.pathname}?directConnection=true`, { queue: "loop" });
  return (name) => Atomics.store(mode, 0, ["pass", "ask", "drop"].indexOf(name));
}

if (!isLocal) {
  storeTest("neither the worker nor result() waits for the server on the event loop", async () => {
    const setMode = await useProxy();
    const task = msg.defineTask(topic, { timeoutMs: "1h" }, async (data, job) => {
      job.progress(job.signal.aborted);
      await sleep(300);
      if (data === "fail") throw new msg.Reject("planned");
      return data;
    });
    const ids = ["fail", 1, 2].map((data) => task.enqueue(other, data));
    setMode("ask");
    const results = Promise.all(ids.map((id) => task.result(db, id).catch((error) => error.name)));
    const count = await new msg.Worker(db, [task], { idleMs: 0, concurrency: 2, onError: (e) => errors.push(e) }).run();
    assert.deepEqual([count, await results, errors.map(String)], [2, ["JobFailed", 1, 2], ["Reject: planned"]]);
    setMode("pass");
  });

  storeTest("during an outage no callback or step begins, and no job loses an attempt or times out", async () => {
    const [setMode, calls] = [await useProxy(), []];
    const ids = ENDINGS.map((value) => msg.enqueue(other, topic, value));
    const handler = endingHandler(barrier(4, () => setMode("drop")), calls);
    const running = worker(handler, { concurrency: 4, timeoutMs: "3s", leaseMs: "1h" }).run();
    await assert.rejects(until(() => errors.length > 0).then(() => msg.result(db, ids[0], 0)), /UNAVAILABLE|not told/);
    assert.deepEqual(calls, []);
    setMode("pass");
    assert.equal(await running, 3);
    assert.deepEqual(calls.sort(), ["callback", "step"]);
    assert.deepEqual(errors.map(String).filter((text) => !text.includes("UNAVAILABLE")), ["Error: planned"]);
    assert.deepEqual(ids.map((id) => msg.status(other, id).attempts), [1, 1, 1, 1]);
  });

  storeTest("a job whose step waits for the server keeps its claim while another job hangs", async () => {
    const [setMode, started] = [await useProxy(), []];
    let mayEnd = false;
    const hung = msg.defineTask(`${topic}.hung`, { timeoutMs: LEASE_MS / 10 }, async () => until(() => mayEnd));
    const healthy = msg.defineTask(topic, { timeoutMs: LEASE_MS / 5 }, async (_, job) => {
      started.push(job);
      await job.step("charge", async () => setMode("drop"));
    });
    hung.enqueue(other, null, { maxAttempts: 2 });
    healthy.enqueue(other, null);
    const options = { concurrency: 2, idleMs: 0, leaseMs: LEASE_MS, onError: (e) => errors.push(e) };
    const running = new msg.Worker(db, [hung, healthy], options).run();
    await until(() => errors.length > 0);
    skip(LEASE_MS / 2);
    await sleep(2500); // The extension's thread would release the job in its next round.
    const [state] = column("SELECT msg_claim_state(?, ?)", started[0].id, started[0].token);
    setMode("pass");
    mayEnd = true;
    await running;
    assert.deepEqual([state, started.length, msg.status(other, started[0].id).state], ["held", 1, "done"]);
  });

  storeTest("waits for results share their calls to the server", async () => {
    let packets = 0;
    const setMode = await useProxy(() => packets++);
    msg.enqueueMany(other, topic, Array(500).keys());
    const ids = jobs("id");
    setMode("ask");
    await Promise.all(ids.map((id) => assert.rejects(msg.result(db, id, 0), { code: "MSG_TIMEOUT" })));
    await assert.rejects(msg.result(db, "0".repeat(24)), /is unknown/); // This call comes after all the others.
    setMode("pass");
    assert.ok(packets < ids.length, `${packets} packets`);
  });

  storeTest("result() works for a store that msg_open has opened", async (t) => {
    const opened = open(":memory:");
    t.after(() => opened.close());
    msg.load(opened);
    opened.prepare("SELECT msg_open(?, '{\"queue\": \"loop\"}')").all(target);
    const id = msg.enqueue(db, topic, 1);
    await worker(() => 7).run();
    assert.equal(await msg.result(opened, id), 7);
  });
}

test("a busy worker postpones a lost job for free, and drains for it after a minute", async () => {
  const lostId = msg.enqueue(db, topic, "lost", { maxAttempts: 3 });
  const [token] = column("SELECT token FROM msg_claim(?, 1, ?)", topic, PATIENCE_MS);
  msg.enqueue(db, topic, "long");
  const [seen, running] = [[], new Set()];
  const lostJob = () => msg.status(other, lostId);
  const handler = async ({ value, attempts }) => {
    seen.push([value, attempts, running.add(value).size]);
    if (value === "long") {
      column("SELECT msg_extend(?, 1, ?)", lostId, token);
      await until(() => lostJob().state === "delayed");
      msg.enqueue(db, topic, "quick");
      await until(() => seen.length === 2 && lostJob().state === "delayed");
      skip(60_000);
      await until(() => lostJob().state === "claimed");
      await sleep(200);
      msg.enqueue(db, topic, "late");
      await sleep(200);
    }
    running.delete(value);
  };
  db.prepare("UPDATE msg_policies SET backoff_ms = 0 WHERE topic = ?").run(topic);
  assert.equal(await worker(handler, { concurrency: 5 }).run(), 4, errors[0]);
  assert.deepEqual(seen, [["long", 1, 1], ["quick", 1, 2], ["lost", 2, 1], ["late", 1, 1]]);
});

test("a connection with another copy of the extension is refused", async () => {
  const copy = `${topic}/${require("node:path").basename(msg.getLoadablePath())}`;
  fs.cpSync(msg.getLoadablePath(), copy);
  const foreign = open(":memory:");
  foreign.loadExtension(copy);
  await assert.rejects(new msg.Worker(foreign, topic, () => {}, { idleMs: 0 }).run(), /another copy of the extension/);
  foreign.close();
});

test("lost jobs resume together unless they are suspect", async () => {
  for (const [value, maxAttempts] of [["a", 4], ["b", 4], ["last", 3]]) msg.enqueue(db, topic, value, { maxAttempts });
  for (const { id, token } of db.prepare("SELECT id, token FROM msg_claim(?, 3, '1h')").all(topic)) {
    column("SELECT msg_extend(?, 1, ?)", id, token);
  }
  await sleep(50);
  const [running, company, meet] = [new Set(), {}, barrier(2)];
  const handler = async ({ value }) => {
    running.add(value);
    await (value === "last" ? sleep(50) : meet());
    company[value] = running.size;
    await sleep(50);
    running.delete(value);
    if (Object.keys(company).length === 3) tested.stop();
  };
  const tested = worker(handler, { concurrency: 5, idleMs: PATIENCE_MS });
  assert.deepEqual([await tested.run(), company], [3, { a: 2, b: 2, last: 1 }]);
});

test("a worker that only postpones lost jobs does not count as busy", async () => {
  db.prepare("UPDATE msg_policies SET backoff_ms = 0 WHERE topic = ?").run(topic);
  msg.enqueueMany(db, topic, ["first", "second"], { maxAttempts: 3 });
  const claims = other.prepare("SELECT id, token FROM msg_claim(?, 2, '1h')").all(topic);
  const lose = async ({ id, token }) => {
    column("SELECT msg_extend(?, 1, ?)", id, token);
    await until(() => msg.status(other, id).attempts === 2);
    return column("SELECT token FROM msg_locks WHERE id = ?", id)[0];
  };
  const [seen, waitForAll] = [[], barrier(3)];
  const handler = async (job) => {
    seen.push(job.token);
    if (job.value !== "healthy") return;
    await waitForAll();
    const { sql, parameters } = job.completeStatement();
    other.exec("BEGIN IMMEDIATE");
    other.prepare(sql).run(...parameters);
    other.exec("COMMIT");
  };
  msg.enqueue(db, topic, "healthy");
  const tested = worker(handler, { concurrency: 5, idleMs: Infinity });
  const running = tested.run();
  await until(() => seen.length === 1);
  db.exec("BEGIN"); // The snooze of the first job waits for this transaction.
  const first = await lose(claims[0]);
  msg.enqueue(other, topic, "healthy");
  await waitForAll();
  for (let i = 0; i < 10; i++) await sleep(30); // The healthy jobs leave their slots.
  const second = await lose(claims[1]);
  await sleep(100);
  db.exec("COMMIT");
  await until(() => seen.length === 4);
  tested.stop();
  // A job that was postponed runs with a new token.
  assert.deepEqual([await running, seen.includes(first), seen.includes(second), errors], [4, false, true, []]);
});

/** Starts a program with a worker's connection. `output` collects what it prints. */
function start(t, source) {
  const program = `const [target, topic] = process.argv.slice(-2), msg = require("sqlite-msg"), fs = require("fs");
    const driver = require("./node_driver.js"), db = driver.open(topic + ".db"), say = (text) => fs.writeSync(1, text);
    const sleep = require("timers/promises").setTimeout;
    msg.load(db, target, { queue: "loop" });
    ${source}`;
  const child = spawn(process.execPath, ["-e", program, target, topic], { stdio: ["ignore", "pipe", "pipe"] });
  t.after(() => child.kill("SIGKILL"));
  const started = { child, output: "", ended: once(child, "close") };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => (started.output += data));
  return started;
}

test("a handler that blocks for good does not keep the jobs that were claimed with it", async (t) => {
  msg.enqueueMany(db, topic, [1, 2, 3]);
  const options = `{ concurrency: 3, timeoutMs: 1, leaseMs: ${LEASE_MS} }`;
  const hung = start(t, `new msg.Worker(db, topic, async () => say("hung") && driver.block(), ${options}).run();`);
  await until(() => hung.output === "hung");
  skip(0.7 * LEASE_MS);
  await until(() => !jobs("state").includes("claimed"));
  assert.deepEqual(jobs("state || attempts"), ["delayed1", "ready0", "ready0"]);
});

test("a repeated signal and another library's hook let the job finish, and a later signal does not", async (t) => {
  // The hook follows the rule of the package signal-exit.
  const source = (end) => `const kill = () => process.kill(process.pid, "SIGTERM");
    const hook = () => process.listenerCount("SIGTERM") === 1 && process.off("SIGTERM", hook) && kill();
    new msg.Worker(db, topic, async (job) => {
      if (job.value === "hook") process.on("SIGTERM", hook);
      for (kill(); !job.stopping; ) await sleep(1);
      kill();
      await sleep(1000);
      ${end}
    }).run();`;
  for (const value of ["hook", "plain"]) {
    const id = msg.enqueue(db, topic, value);
    assert.deepEqual([await start(t, source("")).ended, msg.status(db, id).state], [[0, null], "done"]);
    const killed = msg.enqueue(db, topic, value);
    assert.deepEqual(await start(t, source(`kill(); await sleep(${PATIENCE_MS});`)).ended, [null, "SIGTERM"]);
    msg.cancel(db, killed);
  }
});

test("a process that outlives its worker says so", async (t) => {
  msg.enqueue(db, topic, 1);
  const server = start(t, `setInterval(() => {}, 1000);
    new msg.Worker(db, topic, async () => process.kill(process.pid, "SIGTERM")).run();`);
  await until(() => server.output.includes("A signal has stopped the worker, but the process lives on"));
});

test("an exit acknowledges a finished job, and survives a hook that removes the file", async (t) => {
  const id = msg.enqueue(db, topic, 1);
  await start(t, "new msg.Worker(db, topic, async () => setImmediate(process.exit) && 7).run();").ended;
  assert.equal(await msg.result(db, id, 0), 7);
  const removing = start(t, `const folder = fs.mkdtempSync("removed-"), own = driver.open(folder + "/app.db");
    msg.load(own, target, { queue: "loop" });
    process.on("exit", () => fs.rmSync(folder, { recursive: true }));
    msg.enqueue(own, topic, 1);
    new msg.Worker(own, topic, async () => void setTimeout(process.exit, 100, 3)).run();`);
  assert.deepEqual(await removing.ended, [3, null], removing.output);
});

if (isLocal) {
  test("an exit waits for a locked file once, and not once for each job", async (t) => {
    msg.enqueueMany(db, topic, [1, 2, 3]);
    const exiting = start(t, `const locker = driver.open(topic + ".db");
      process.on("exit", () => locker.exec("COMMIT"));
      db.exec("PRAGMA busy_timeout = 1");
      const lockAndExit = async () => {
        locker.exec("PRAGMA busy_timeout = ${PATIENCE_MS}; BEGIN IMMEDIATE");
        process.exit();
      };
      new msg.Worker(db, topic, lockAndExit, { concurrency: 3, onError: () => say("failed.") }).run();`);
    assert.deepEqual([await exiting.ended, exiting.output.match(/failed\./g)], [[0, null], ["failed."]]);
  });
}

test("a stop holds for one run", async () => {
  const stopped = worker(async () => stopped.stop());
  msg.enqueueMany(db, topic, [1, 2]);
  stopped.stop();
  const counts = [await stopped.run(), await stopped.run()];
  stopped.stop();
  assert.deepEqual([...counts, await stopped.run()], [0, 1, 1]);
});

test("a copy of a job has its signal", async () => {
  msg.enqueue(db, topic, 1);
  const handler = async (job) => {
    const { signal, stopping } = { ...job };
    return signal === job.signal && stopping === false ? 1 : assert.fail();
  };
  assert.deepEqual([await worker(handler).run(), errors], [1, []]);
});

test("damage ends the worker only if its own file has it", async () => {
  const damage = (connection, file) => {
    connection.exec("CREATE TABLE broken(x); INSERT INTO broken VALUES (1); PRAGMA wal_checkpoint(TRUNCATE)");
    const { rootpage } = connection.prepare("SELECT rootpage FROM sqlite_schema WHERE name = 'broken'").get();
    connection.close();
    fs.writeFileSync(file, fs.readFileSync(file).fill(255, (rootpage - 1) * 4096, rootpage * 4096));
    return open(file);
  };
  const upload = damage(open(`${topic}-upload.db`), `${topic}-upload.db`);
  const read = (connection) => async () => connection.prepare("SELECT * FROM broken").all();
  msg.enqueue(db, topic, 1, { maxAttempts: 1 });
  assert.deepEqual([await worker(read(upload)).run(), jobs("state")], [0, ["dead"]]);
  msg.load(upload, target, { queue: "loop" });
  const id = msg.enqueue(upload, topic, 2, { maxAttempts: 1 });
  await assert.rejects(new msg.Worker(upload, topic, read(upload)).run(), /malformed/);
  assert.equal(msg.status(upload, id).state, "ready");
  upload.close();
});
