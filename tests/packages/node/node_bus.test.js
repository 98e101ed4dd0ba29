// listen(), call(), responders and subscribers of the npm package. This file runs as node.test.js does.
"use strict";
const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const fs = require("node:fs");
const { afterEach, beforeEach, test: anyTest } = require("node:test");
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const threads = require("node:worker_threads");
const msg = require("sqlite-msg");
const { PATIENCE_MS, block, columnOf, declarers, open, until } = require("./node_driver.js");

const { test, storeTest } = declarers(anyTest);
const target = process.env.MSG_TEST_TARGET;
const isLocal = target === "local";
const TIMEOUT = { name: "TimeoutError", code: "MSG_TIMEOUT" };
const printError = console.error;
// `other` is a second connection, which sees only what is committed. `cleanups` run in reverse after each test.
let db, other, topic, queue, errors, printed, cleanups;

beforeEach(() => {
  topic = randomUUID();
  queue = `bus${topic.slice(0, 8)}`;
  [errors, printed, cleanups] = [[], [], []];
  console.error = (text) => printed.push(text);
  [db, other] = [connect(), connect()];
  db.exec("CREATE TABLE done(value)");
});
afterEach(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup();
  console.error = printError;
});

function connect(settings, { file = `${topic}.db`, to = target, journal = "wal" } = {}) {
  const connection = open(file);
  cleanups.push(() => connection.close());
  connection.exec(`PRAGMA journal_mode = ${journal}; PRAGMA synchronous = off`);
  msg.load(connection, to, { queue, default_ttl_ms: PATIENCE_MS, ...settings });
  return connection;
}

const column = (sql, ...parameters) => columnOf(other, sql, ...parameters);
const write = (value) => void db.prepare("INSERT INTO done VALUES (?)").run(value);
const written = () => column("SELECT value FROM done ORDER BY 1");
const jobs = (what = "value") => column(`SELECT ${what} FROM msg_jobs WHERE topic = ? ORDER BY value`, topic);
const range = (length) => [...Array(length).keys()];
const call = (value, options) => msg.call(db, topic, value, PATIENCE_MS, options);
const onError = (error) => errors.push(error);
const testIf = (condition) => (condition ? storeTest : anyTest.skip);
const schemaOf = (validate) => ({ "~standard": { version: 1, vendor: "test", validate } });
const double = (data) => (data?.n ? { value: 2 * data.n } : { issues: [{ message: "Required", path: ["n"] }] });

async function listen(pattern, options, connection = db) {
  const listener = await msg.listen(connection, pattern, options);
  cleanups.push(listener.close);
  return listener;
}

async function read(listener, count = 1) {
  const values = [];
  while (values.length < count) {
    values.push((await listener.next({ signal: AbortSignal.timeout(PATIENCE_MS) })).value.value);
  }
  return values;
}

function sendAll(values, to = topic) {
  other.exec("BEGIN IMMEDIATE");
  for (const value of values) msg.send(other, to, value);
  other.exec("COMMIT");
}

/** Runs a worker until the end of the test. */
function serve(definitions, options) {
  const worker = new msg.Worker(db, definitions, { onError, handleSignals: false, ...options });
  const running = worker.run();
  cleanups.push(() => (worker.stop(), running));
}

const respond = (handler, options) => serve([msg.defineResponder(topic, handler)], options);

/** Returns a function that tells how many threads the package has started since. */
function countThreads() {
  const { Worker } = threads;
  let count = 0;
  threads.Worker = new Proxy(Worker, { construct: (_, parameters) => (count++, new Worker(...parameters)) });
  cleanups.push(() => (threads.Worker = Worker));
  return () => count;
}

/** Runs the body of an async function in another process, which must end by itself, and returns its output. */
async function runProgram(body, { loads = true, env } = {}) {
  const program = `const msg = require("sqlite-msg"), topic = "${topic}";
    const db = require("./node_driver.js").open(topic + ".db");
    msg.load(db${loads ? `, process.env.MSG_TEST_TARGET, { queue: "${queue}" }` : ""});
    (async () => { ${body} })();`;
  fs.writeFileSync(`${topic}.cjs`, program);
  const options = { timeout: PATIENCE_MS, env: { ...process.env, ...env } };
  const explain = (error) => assert.fail(`${error} Signal: ${error.signal}. Output: ${error.stdout}`);
  return (await promisify(execFile)(process.execPath, [`${topic}.cjs`], options).catch(explain)).stdout.trim();
}

/** Starts a proxy for the MongoDB server. It has a thread, because this one blocks in its statements. */
async function startProxy() {
  const [url, isDown] = [new URL(target), new Int32Array(new SharedArrayBuffer(4))];
  const program = `const net = require("node:net"), { parentPort, workerData } = require("node:worker_threads");
    const server = net.createServer((client) => {
      const ends = [client, net.connect(workerData.port, workerData.host)];
      const drop = () => ends.forEach((end) => end.destroy());
      ends.forEach((end, i) => {
        end.on("data", (data) => (Atomics.load(workerData.isDown, 0) ? drop() : ends[1 - i].write(data)));
        end.on("error", drop).on("close", drop);
      });
    });
    server.listen(0, "127.0.0.1", () => parentPort.postMessage(server.address().port));`;
  const workerData = { host: url.hostname, port: Number(url.port), isDown };
  const thread = new threads.Worker(program, { eval: true, workerData });
  const [port] = await once(thread, "message");
  thread.unref(); // The calls' connection lingers, and closes through the proxy.
  cleanups.push(() => Atomics.store(isDown, 0, 0));
  Object.assign(url, { host: `127.0.0.1:${port}`, search: "directConnection=true" });
  return { to: url.href, setDown: (down) => Atomics.store(isDown, 0, +down) };
}

// --- Listeners ---

test("hundreds of listeners on several connections share one thread and one unnamed node", async () => {
  const [started, named] = [countThreads(), connect({ sender_id: "web" })];
  const patterns = ["order.placed", "order.*", "/^order\\.p/", "stock"];
  const { signal } = new AbortController();
  const all = await Promise.all(range(300).map((i) => listen(patterns[i % 4], { signal }, i % 3 ? db : named)));
  const nodes = column("SELECT DISTINCT node FROM msg_listeners WHERE pattern IN ('order.*', 'stock')");
  assert.deepEqual([started(), nodes.length, nodes.includes("web")], [1, 1, false]);
  msg.send(other, "stock", "direct", { recipient: nodes[0] });
  msg.enqueue(other, "stock", "job");
  for (const name of ["order.placed", "order.paid", "order.sent", "stock"]) msg.send(named, name, name);
  msg.send(db, "order.placed", "last");
  const expected = [["placed"], ["placed", "paid", "sent"], ["placed", "paid"]].map((names) => [
    ...names.map((name) => `order.${name}`),
    "last",
  ]);
  expected.push(["stock"]);
  for (const [i, each] of all.entries()) assert.deepEqual(await read(each, expected[i % 4].length), expected[i % 4]);
  assert.deepEqual(printed, []);
});

test("a pattern's last listener unlistens, and the last of all closes the connection", async () => {
  const patterns = () => column("SELECT pattern FROM msg_listeners WHERE pattern LIKE 'a.%' ORDER BY 1").join();
  const [first, second, exact] = [await listen("a.*"), await listen("a.*"), await listen("a.b")];
  first.close();
  sendAll([1, 2], "a.b");
  for await (const message of second) if (message.value === 1) break;
  assert.deepEqual([await first.next(), await second.next()], Array(2).fill({ done: true, value: undefined }));
  await until(() => patterns() === "a.b");
  sendAll([3], "a.b");
  assert.deepEqual(await read(exact, 3), [1, 2, 3]);
  await (exact[Symbol.asyncDispose] ?? exact.close)();
  await until(() => patterns() === "");
  const again = await listen("a.b");
  sendAll([4], "a.b");
  assert.deepEqual(await read(again), [4]);
});

test("a pattern that is closed and opened again at any moment stays subscribed", async () => {
  await listen("other");
  for (const turns of range(12)) {
    (await listen(topic)).close();
    for (const _ of range(turns)) await nextTurn();
    const listener = await listen(topic);
    sendAll([turns]);
    assert.deepEqual(await read(listener), [turns]);
    listener.close();
  }
});

test("a slow listener drops its oldest messages, warns once and delays nobody", async () => {
  const [slow, quick] = [await listen(topic, { buffer: 3 }), await listen(topic)];
  sendAll(range(10));
  assert.deepEqual(await read(quick, 10), range(10));
  assert.deepEqual([await read(slow, 3), slow.missed, quick.missed, printed.length], [[7, 8, 9], 7, 0, 1]);
  assert.match(printed[0], /has 3 unread messages/);
});

test("an aborted read loses nothing, and the signal of listen() ends the loop", async () => {
  const controller = new AbortController();
  const listener = await listen(topic, { signal: controller.signal });
  await assert.rejects(listener.next({ signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
  sendAll([1, 2]);
  assert.deepEqual(await read(listener), [1]);
  await assert.rejects(listener.next({ signal: AbortSignal.abort(new Error("left")) }), /left/);
  for await (const { value } of listener) setTimeout(() => controller.abort(new Error(`after ${value}`)), 20);
  await assert.rejects(listen(topic, { signal: controller.signal }), /after 2/);
});

test("a reader that awaits nothing else leaves the event loop its turns", async () => {
  const [listener, witness] = [await listen(topic), await listen(topic)];
  sendAll(range(50));
  await read(witness, 50);
  let hasTurned = false;
  setTimeout(() => (hasTurned = true));
  for await (const { value } of listener) if (block(2) && value === 49) break;
  assert.ok(hasTurned);
});

test("wrong arguments fail only their own listen(), and an error of the connection fails all", async () => {
  const good = listen(topic);
  for (const pattern of ["/(/", "[", ""]) await assert.rejects(listen(pattern), /msg: INVALID/);
  await assert.rejects(listen(topic, { catchUp: true }), /'catchUp' is not an option/);
  await assert.rejects(listen(topic, { buffer: 0 }), RangeError);
  await good;
  sendAll([1]);
  assert.deepEqual(await read(await good), [1]);
  const reader = connect({ queue: `${queue}r`, read_only: true });
  await Promise.all(["a", "b"].map((name) => assert.rejects(listen(name, {}, reader), /READONLY/)));
});

testIf(isLocal)("a final error of the connection ends the reads of all listeners", async () => {
  const listeners = [await listen("a"), await listen("b.*")];
  const failures = listeners.map((listener) => assert.rejects(read(listener), /planned/));
  for (const table of ["msg_store_floor", "msg_store_seen"]) {
    other.exec(`CREATE TRIGGER no_${table} BEFORE INSERT ON ${table} BEGIN SELECT RAISE(ABORT, 'planned'); END`);
  }
  sendAll([1], "a");
  await Promise.all(failures);
});

storeTest("a database in memory is refused if it holds the queue", async () => {
  const memory = connect({}, { file: ":memory:" });
  if (!isLocal) return void (await listen(topic, {}, memory));
  await assert.rejects(listen(topic, {}, memory), /needs a second connection/);
  await assert.rejects(msg.call(memory, topic, 1, PATIENCE_MS), /needs a second connection/);
});

for (const journal of ["wal", "delete"]) {
  testIf(isLocal)(`listen() and call() wait behind a writer without blocking (${journal})`, async () => {
    const where = { file: `${topic}-${journal}.db`, journal };
    [db, other] = [connect({}, where), connect({}, where)];
    db.exec("PRAGMA busy_timeout = 600000");
    other.exec("BEGIN EXCLUSIVE");
    const controller = new AbortController();
    const [listening, waiting] = [listen("news"), call("waits")];
    const left = [listen("gone", controller), call("left", controller)].map((each) => assert.rejects(each, /bye/));
    await assert.rejects(msg.call(db, topic, "late", 1000), { ...TIMEOUT, message: /not sent.*locked.*Commit/ });
    controller.abort(new Error("bye"));
    await Promise.all(left);
    other.exec("COMMIT");
    const listener = await listening;
    sendAll([1], "news");
    assert.deepEqual(await read(listener), [1]);
    await until(() => jobs().length > 0);
    assert.deepEqual(jobs(), ["waits"]);
    respond(async () => "done");
    assert.equal((await waiting).value, "done");
  });
}

testIf(isLocal)("listen() opens the default store of a locked file without blocking", async () => {
  const [fresh, writer] = [open(`${topic}-new.db`), open(`${topic}-new.db`)];
  cleanups.push(() => [fresh, writer].forEach((connection) => connection.close()));
  fresh.exec("CREATE TABLE t(x); PRAGMA busy_timeout = 600000");
  msg.load(fresh);
  writer.exec("BEGIN EXCLUSIVE");
  setTimeout(() => writer.exec("COMMIT"), 300);
  const listener = await listen(topic, {}, fresh);
  msg.send(fresh, topic, 1);
  assert.deepEqual(await read(listener), [1]);
});

testIf(!isLocal)("listeners and calls outlast an outage, which is reported once", async () => {
  const { to, setDown } = await startProxy();
  const far = connect({ write_timeout_ms: 1000 }, { to });
  const early = await listen("early", {}, far);
  setDown(true);
  const listening = listen("late", {}, far);
  await assert.rejects(msg.call(far, topic, "lost", 300), { ...TIMEOUT, message: /not sent, because MongoDB/ });
  const waiting = msg.call(far, topic, "waits", PATIENCE_MS);
  sendAll([1], "early");
  await until(() => printed.length > 0);
  await sleep(2500);
  setDown(false);
  const late = await listening;
  sendAll([2], "late");
  assert.deepEqual([await read(early), await read(late), printed.length], [[1], [2], 1]);
  respond(async ({ value }) => () => write(value));
  await waiting;
  assert.deepEqual(written(), ["waits"]);
});

testIf(!process.versions.bun)("a dropped listener closes, but only after its pending read", async () => {
  const body = `require("node:v8").setFlagsFromString("--expose-gc");
    const gc = require("node:vm").runInNewContext("gc"), sleep = require("node:timers/promises").setTimeout;
    const patterns = () => db.prepare("SELECT pattern FROM msg_listeners WHERE pattern LIKE 'dropped.%'").all();
    const reading = await msg.listen(db, "dropped.reading").then((listener) => [listener.next()]);
    await msg.listen(db, "dropped.idle").then(() => {});
    while (patterns().length > 1) gc(), await sleep(20);
    msg.send(db, "dropped.reading", "read");
    console.log(patterns()[0].pattern, (await reading[0]).value.value);`;
  assert.equal(await runProgram(body), "dropped.reading read");
});

testIf(isLocal)("listeners learn that their file is gone", async () => {
  const body = `const listener = await msg.listen(db, topic);
    (await import("node:fs")).unlinkSync(db.prepare("PRAGMA database_list").get().file);
    console.log(await listener.next().catch((error) => /msg: \\w+/.exec(error.message)[0]));`;
  assert.equal(await runProgram(body), "msg: UNAVAILABLE");
});

testIf(!isLocal)("listen() does not open a default store on the event loop", async () => {
  const { to, setDown } = await startProxy();
  setDown(true);
  const body = `const error = await msg.listen(db, topic, { signal: AbortSignal.timeout(100) }).catch((e) => e);
    console.log(error.name, db.prepare("SELECT msg_node_serial() IS NULL AS n").get().n + "");`;
  const env = { MSG_TARGET: to, MSG_OPTIONS: '{"write_timeout_ms": 500}' };
  assert.equal(await runProgram(body, { loads: false, env }), "TimeoutError 1");
});

test("the listeners of a default store are one unnamed node, before and after it is opened", async () => {
  const body = `const first = await msg.listen(db, "a");
    msg.send(db, "a", "own");
    await msg.listen(db, "b");
    const { nodes } = db.prepare("SELECT count(DISTINCT node) AS nodes FROM msg_listeners WHERE here").get();
    console.log((await first.next()).value.value, nodes + "");`;
  const env = { MSG_TARGET: target, MSG_OPTIONS: JSON.stringify({ queue, sender_id: "web" }) };
  assert.equal(await runProgram(body, { loads: false, env }), "own 1");
});

test("only a pending read or an open call keeps the process alive", async () => {
  respond(async ({ value }) => (await sleep(200), msg.send(other, "news", "read"), value));
  const body = `const [listener] = await Promise.all([msg.listen(db, "news"), msg.listen(db, "unread")]);
    console.log((await msg.call(db, topic, "called", "2m")).value);
    await listener.next();
    setTimeout(() => msg.send(db, "news", "again"), 200).unref();
    console.log((await listener.next()).value.value);`;
  assert.equal(await runProgram(body), "called\nagain");
  const exit = `(await msg.listen(db, "news")).next();
    msg.call(db, "nobody", 1, "1h");
    setTimeout(() => (console.log("exits"), process.exit(0)), 300);`;
  assert.equal(await runProgram(exit), "exits");
});

// --- Calls and responders ---

test("calls share one thread, get their own answers, and leave nothing behind", async () => {
  respond(async ({ value }) => value, { concurrency: 50 });
  const started = countThreads();
  const values = [...range(200), "text", Buffer.from("blob"), null, 2n ** 60n, 1.5];
  const answers = await Promise.all(values.map((value) => call(value)));
  assert.deepEqual([answers.map(({ value }) => value), started(), errors], [values, 1, []]);
  assert.deepEqual((await call({ a: [1] })).json(), { a: [1] });
  assert.deepEqual([jobs(), column("SELECT id FROM msg_runs"), column("SELECT topic FROM msg_policies")], [[], [], []]);
});

test("unanswered calls delay no others, and end by their timer or signal", async () => {
  const controller = new AbortController();
  const unanswered = range(20).map((i) => msg.call(db, "nobody", i, "1h", controller).catch((error) => error));
  respond(async ({ value }) => void (await sleep(value)));
  assert.equal((await call(0)).value, null);
  await assert.rejects(msg.call(db, topic, 2500, "2s"), { ...TIMEOUT, message: /within 2000 ms. It was sent/ });
  assert.equal((await call(0)).value, null); // The late answer comes before this one.
  controller.abort("bye");
  assert.deepEqual(await Promise.all(unanswered), Array(20).fill("bye"));
});

test("a reused buffer is sent as it was", async () => {
  respond(async ({ value }) => value[0]);
  const buffer = Buffer.alloc(1);
  const answers = await Promise.all([1, 2, 3].map((byte) => call(buffer.fill(byte))));
  assert.deepEqual(answers.map(({ value }) => value), [1, 2, 3]);
});

test("a wrong argument fails only its own call", async () => {
  respond(async ({ value }) => value);
  const wrong = [
    [call(1, { prioritty: 1 }), /msg: INVALID/],
    [call(1, { delayMs: 5 }), /msg: INVALID/],
    [call(new Map()), TypeError],
    [call(1, { signal: "stop" }), TypeError],
    [msg.call(db, "a*", 1, PATIENCE_MS), /msg: INVALID/],
    ...[undefined, 0, Infinity].map((ms) => [msg.call(db, topic, 1, ms), RangeError]),
  ];
  const [good] = await Promise.all([call(7), ...wrong.map(([promise, error]) => assert.rejects(promise, error))]);
  assert.equal(good.value, 7);
});

for (const onFull of ["reject", "wait"]) {
  test(`a full topic fails only its own calls (${onFull})`, async () => {
    db.prepare("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('full', 2, ?)").run(onFull);
    msg.enqueueMany(db, "full", [1, 2]);
    respond(async () => "fine");
    const refused = range(3).map(() => assert.rejects(msg.call(db, "full", 1, "1h"), /msg: FULL/));
    assert.equal((await Promise.all([call(1), ...refused]))[0].value, "fine");
  });
}

test("an answer commits with the handler's writes, and any failure reaches the caller instead", async () => {
  db.exec("PRAGMA foreign_keys = on");
  db.exec("CREATE TABLE a(id PRIMARY KEY); CREATE TABLE b(id REFERENCES a DEFERRABLE INITIALLY DEFERRED)");
  const fail = () => assert.fail("planned");
  const endings = {
    plain: [() => "answer"],
    callback: [() => () => write("kept") ?? "answer"],
    throws: [fail, /planned/],
    failingCallback: [() => () => write("undone") ?? fail(), /planned/],
    failingCommit: [() => () => write("undone") ?? void db.exec("INSERT INTO b VALUES (1)"), /FOREIGN KEY/],
    unsendable: [() => new Map(), /responder's answer.*Map/],
    changed: [() => ({ at: new Date(0) }), /responder's answer.*Date/],
    unsendableCallback: [() => () => write("undone") ?? NaN, /responder's answer.*NaN/],
    tooLarge: [() => 2n ** 70n, /./],
    completes: [(job) => job.completeStatement(), /cannot use job.completeStatement/],
  };
  const names = Object.keys(endings);
  let started = 0;
  const handler = async ({ value }, job) => {
    if (++started < names.length) await until(() => started === names.length);
    return endings[value][0](job);
  };
  respond(handler, { concurrency: names.length });
  const outcomes = await Promise.all(names.map((name) => call(name).catch((error) => error)));
  for (const [i, outcome] of outcomes.entries()) {
    const [, reason] = endings[names[i]];
    assert.equal(outcome instanceof msg.RemoteError, reason !== undefined, names[i]);
    if (!reason) assert.equal(outcome.value, "answer");
    else {
      assert.match(outcome.reason, reason);
      const expected = ["MSG_REMOTE", topic, `The handler of '${topic}' failed: ${outcome.reason}`];
      assert.deepEqual([outcome.code, outcome.topic, outcome.message], expected);
    }
  }
  assert.deepEqual([written(), jobs()], [["kept"], []]);
});

test("a schema gives the handler its data, and rejects a wrong value", async () => {
  const validators = [double, async (data) => double(data)];
  const handlers = [({ data }) => data, async ({ data }) => data];
  const define = (i) => msg.defineResponder(`r${i}`, { schema: schemaOf(validators[i % 2]) }, handlers[i >> 1]);
  serve(range(4).map(define));
  for (const name of range(4).map((i) => `r${i}`)) {
    assert.equal((await msg.call(db, name, { n: 4 }, PATIENCE_MS)).value, 8);
    await assert.rejects(msg.call(db, name, {}, PATIENCE_MS), { name: "RemoteError", reason: /responder.*n: Req/ });
    await assert.rejects(msg.call(db, name, "text", PATIENCE_MS), { name: "RemoteError", reason: /not JSON/ });
  }
});

test("a responder answers an exclusive request with its content in msg and map, as Java sends it", async () => {
  respond((request) => [request.msg, request.map, request.additional, request.value, "data" in request]);
  const id = msg.send(other, topic, null, { exclusive: true, msg: "price", map: { item: "tea" } });
  let answer;
  await until(() => ([answer] = column("SELECT value FROM msg_answers(?, 0)", id)).length > 0);
  assert.deepEqual(JSON.parse(answer), ["price", { item: "tea" }, [], null, false]);
});

test("an exit answers the calls whose handlers have ended, and fails the others", async () => {
  const outcomes = ["ended", "unsendable", "running"].map((value) => call(value).catch((error) => error));
  await until(() => jobs().length === 3);
  // The open transaction keeps the worker from acknowledging before the exit.
  await runProgram(`let started = 0;
    const handler = async ({ value }) => {
      if (++started === 3) db.exec("BEGIN"), setTimeout(() => (db.exec("COMMIT"), process.exit(0)), 200);
      while (started < 3 || value === "running") await new Promise((resolve) => setTimeout(resolve, 5));
      return value === "ended" ? "answer" : NaN;
    };
    await new msg.Worker(db, [msg.defineResponder(topic, handler)], { concurrency: 3 }).run();`);
  const [ended, unsendable, running] = await Promise.all(outcomes);
  assert.equal(ended.value, "answer");
  assert.match(`${unsendable.reason} ${running.reason}`, /NaN.*process exited/);
});

for (const options of [{ batch: 10 }, { concurrency: 10 }]) {
  test(`a call that expires in a worker does not run (${Object.keys(options)})`, async () => {
    msg.enqueueMany(db, topic, ["a"]);
    msg.enqueue(db, topic, "b", { callTimeoutMs: 2000, priority: 1000 });
    msg.enqueue(db, topic, "c", { callTimeoutMs: PATIENCE_MS, priority: 1000 });
    const handler = ({ value }) => void (write(value), block(value === "a" ? 2100 : 0));
    assert.equal(await new msg.Worker(db, topic, handler, { idleMs: 0, onError, ...options }).run(), 2);
    assert.deepEqual([written(), errors, jobs("state").filter((state) => state !== "expired")], [["a", "c"], [], []]);
  });
}

// --- Subscribers ---

test("a subscriber is declared by its worker, gets the event's id and topic, and has steps and retries", async () => {
  db.prepare("INSERT INTO msg_subscriptions(name, topic) VALUES (?, 'old'), ('another', 'x')").run(topic);
  db.prepare("INSERT INTO msg_policies(topic, backoff_ms) VALUES (?, 1)").run(topic);
  const seen = [];
  const options = { name: topic, schema: schemaOf(double) };
  const subscriber = msg.defineSubscriber(["order.*", "stock"], options, async (event, job) => {
    await job.step("once", () => write(event.data));
    if (job.attempts === 1 && event.data === 2) throw new Error("planned");
    seen.push({ id: event.id, topic: event.topic, map: event.map, jobTopic: job.topic });
    const { sql, parameters } = job.completeStatement();
    db.exec("BEGIN IMMEDIATE");
    db.prepare(sql).run(...parameters);
    db.exec("COMMIT");
  });
  assert.ok(Object.isFrozen(subscriber));
  assert.equal(await new msg.Worker(db, [subscriber], { idleMs: 0, onError }).run(), 0);
  const stored = column("SELECT topic FROM msg_subscriptions WHERE name = ? ORDER BY 1", topic);
  assert.deepEqual([stored, errors.length], [["old", "order.*", "stock"], 1]);
  assert.match(errors[0].message, /still gets the events of 'old'/);
  const eventId = msg.send(other, "order.placed", { n: 1 }, { map: { a: 1 } });
  serve([subscriber]);
  await until(() => seen.length === 1);
  const jobId = msg.enqueue(other, topic, { n: 2 });
  await msg.result(db, jobId, PATIENCE_MS); // This needs the history.
  assert.deepEqual(seen, [
    { id: eventId, topic: "order.placed", map: { a: 1 }, jobTopic: topic },
    { id: jobId, topic, map: {}, jobTopic: topic },
  ]);
  assert.deepEqual(written(), [2, 4]);
});

for (const kind of ["sync", "async"]) {
  test(`the ${kind} subscriber ends its former patterns, and skips the jobs that match only those`, async () => {
    const seen = [];
    const note = (event) => void seen.push(event.topic);
    const handler = kind === "sync" ? note : async (event) => note(event);
    const deploy = (patterns, options) => {
      const subscriber = msg.defineSubscriber(patterns, { name: topic, ...options }, handler);
      return new msg.Worker(db, [subscriber], { idleMs: 0, onError }).run();
    };
    db.exec("INSERT INTO msg_subscriptions(name, topic) VALUES ('another', 'order.*')");
    await deploy(["order.*", "/^stock/", "newer"]);
    for (const each of ["order.placed", "stock.low"]) msg.send(db, each, "This does not fit the schema.");
    for (const each of ["order.paid", "newer"]) msg.send(db, each, { n: 1 });
    msg.enqueue(db, topic, { n: 1 });
    const formerPatterns = ["order.*", "/^stock/", "never.stored", topic];
    assert.equal(await deploy("order.paid", { formerPatterns, schema: schemaOf(double) }), 5);
    assert.deepEqual(seen.sort(), ["newer", "order.paid", topic].sort());
    const stored = column("SELECT name || ' ' || topic FROM msg_subscriptions");
    assert.deepEqual(stored.sort(), ["another order.*", `${topic} newer`, `${topic} order.paid`].sort());
    assert.equal(errors.length, 1);
    assert.match(errors[0].message, /'newer'.*formerPatterns/);
  });
}

test("wrong former patterns are refused, and none is deleted unless the new ones are stored", async () => {
  const define = (pattern, formerPatterns) => msg.defineSubscriber(pattern, { name: topic, formerPatterns }, () => {});
  assert.throws(() => new msg.Worker(db, [define(["a", "b"], "b")]), /former pattern 'b' is also a current one/);
  assert.throws(() => define("a", [7]), /formerPatterns of subscriber/);
  assert.throws(() => new msg.Worker(db, [define("a", ["*", "/(/"])]), /former patterns.*INVALID.*\/\(\//);
  assert.throws(() => msg.defineResponder("a", { formerPatterns: "b" }, () => {}), /not an option/);
  await new msg.Worker(db, [define("old")], { idleMs: 0 }).run();
  await assert.rejects(new msg.Worker(db, [define("/(/", "old")], { idleMs: 0 }).run(), /msg: INVALID/);
  assert.deepEqual(column("SELECT topic FROM msg_subscriptions"), ["old"]);
});

test("a subscription that cannot be stored ends the run, and wrong definitions are refused", async () => {
  const handler = () => {};
  const worker = new msg.Worker(db, [msg.defineSubscriber("/(/", { name: topic }, handler)], { idleMs: 0 });
  await assert.rejects(worker.run(), /msg: INVALID/);
  assert.throws(() => msg.defineSubscriber("a", handler), /needs the option name/);
  assert.throws(() => msg.defineSubscriber([], { name: "a" }, handler), /first argument/);
  assert.throws(() => msg.defineResponder("a.*", handler), /first argument/);
  assert.throws(() => msg.defineResponder("a", { maxAttempts: 2 }, handler), /'maxAttempts' is not an option/);
  assert.throws(() => msg.defineResponder("a", schemaOf(double), handler), /as \{ schema \}/);
});

testIf(isLocal)("a worker declares its subscription once the file is free", async () => {
  db = connect({ busy_timeout_ms: 50 });
  other.exec("BEGIN IMMEDIATE");
  serve([msg.defineSubscriber("a", { name: topic }, () => {})]);
  await until(() => errors.length > 0);
  other.exec("COMMIT");
  await until(() => column("SELECT topic FROM msg_subscriptions").length === 1);
});

// --- The content of a message ---

storeTest("messages and jobs have msg, map, additional, extra and timestamp", async () => {
  const listener = await listen(topic);
  const received = [];
  const extra = isLocal ? {} : { class_name: "com.example.Order", order_no: "A-7" };
  for (const options of [{ msg: "text", map: { a: 1 }, additional: [2], extra }, {}]) {
    for (const send of [msg.send, msg.enqueue]) send(other, topic, 1, options);
    received.push({ ...(await listener.next()).value });
    await new msg.Worker(db, topic, (job) => void received.push({ ...job }), { idleMs: 0 }).run();
  }
  const expected = [...Array(2).fill(["text", { a: 1 }, [2], extra]), ...Array(2).fill([null, {}, [], {}])];
  assert.deepEqual(received.map((each) => [each.msg, each.map, each.additional, each.extra]), expected);
  for (const { timestamp } of received) assert.ok(Math.abs(timestamp - Date.now()) < PATIENCE_MS);
});
