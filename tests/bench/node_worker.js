// One Node.js worker that runs SLOTS jobs at a time, each of which waits 50 ms. node.sh starts this
// in a temporary folder, and peers.c reads the figures that it prints.
"use strict";
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { monitorEventLoopDelay } = require("node:perf_hooks");
const { setTimeout: sleep } = require("node:timers/promises");
const Database = require("better-sqlite3");
const { enqueueMany, load, Worker } = require("sqlite-msg");
const { median, newDatabase, report } = require("./node_shared.js");

const SLOTS = 50;
const WAIT_MS = 50;
const ROUNDS = 3;
// A round ends after WINDOW_MS, so that a slow worker takes no longer than a fast one.
const WINDOW_MS = 2000;
const BACKLOG = SLOTS * (WINDOW_MS / WAIT_MS + 10);
const TOPIC = "waiting";

/**
 * @typedef {object} Figures
 * @property {number} rate Jobs a second.
 * @property {number} delayMs The event loop's delay at p99.
 * @property {number} longestMs Its longest delay. A stall of any length is one sample, so p99 can miss it.
 */

/**
 * Measures from the start of the first job until `work` resolves to the number of finished jobs.
 * @param {(task: () => Promise<void>) => Promise<number>} work Calls `task` once for each job.
 * @param {() => void} stop Tells `work` to start no further job.
 * @returns {Promise<Figures>}
 */
async function measure(work, stop) {
  const delays = monitorEventLoopDelay({ resolution: 1 });
  let startMs = 0;
  const count = await work(async () => {
    if (startMs === 0) {
      startMs = performance.now();
      delays.enable();
      setTimeout(stop, WINDOW_MS);
    }
    await sleep(WAIT_MS);
  });
  const seconds = (performance.now() - startMs) / 1000;
  delays.disable();
  return { rate: count / seconds, delayMs: delays.percentile(99) / 1e6, longestMs: delays.max / 1e6 };
}

/** @returns {Promise<Figures>} */
function withoutQueue() {
  let count = 0;
  let isStopped = false;
  /** @param {() => Promise<void>} task */
  async function fillSlot(task) {
    for (; !isStopped; count++) await task();
  }
  return measure(
    (task) => Promise.all(Array.from({ length: SLOTS }, () => fillSlot(task))).then(() => count),
    () => (isStopped = true),
  );
}

/**
 * @param {Database.Database} db
 * @param {number} count
 */
function addJobs(db, count) {
  enqueueMany(db, TOPIC, [...Array(count).keys()]);
}

/**
 * @param {boolean} onMongoDB
 * @returns {Database.Database} A new queue with BACKLOG jobs.
 */
function openQueue(onMongoDB) {
  const db = new Database(`${randomUUID()}.db`);
  db.exec("PRAGMA journal_mode = wal; CREATE TABLE sent(number)");
  load(db, onMongoDB ? newDatabase() : "local");
  db.prepare("INSERT INTO msg_policies(topic, keep_ms) VALUES (?, '1h')").run(TOPIC);
  addJobs(db, BACKLOG);
  return db;
}

/**
 * Runs one round, and then replaces the jobs that it has finished.
 * @param {Database.Database} db
 * @param {boolean} writes Whether each handler returns a commit callback that inserts a row.
 * @returns {Promise<Figures>}
 */
async function withWorker(db, writes) {
  const insert = db.prepare("INSERT INTO sent VALUES (?)");

  /** @type {Worker} */
  let worker;
  let count = 0;
  /** @param {() => Promise<void>} task */
  async function work(task) {
    /** @param {import("sqlite-msg").Job} job */
    async function handle(job) {
      await task();
      return writes ? () => void insert.run(job.value) : undefined;
    }
    worker = new Worker(db, TOPIC, handle, { concurrency: SLOTS, handleSignals: false });
    count = await worker.run();
    return count;
  }
  const figures = await measure(work, () => worker.stop());
  assert.equal(db.prepare("DELETE FROM sent").run().changes, writes ? count : 0);
  addJobs(db, count);
  return figures;
}

/**
 * @param {Figures[]} rounds
 * @returns {Figures}
 */
function medians(rounds) {
  /** @param {keyof Figures} name */
  const of = (name) => median(rounds.map((round) => round[name]));
  return { rate: of("rate"), delayMs: of("delayMs"), longestMs: of("longestMs") };
}

/** @param {boolean} onMongoDB */
async function benchWaiting(onMongoDB) {
  const db = openQueue(onMongoDB);
  /** @type {Figures[][]} */
  const turns = [[], [], []];
  for (let round = 0; round < ROUNDS; round++) {
    turns[0].push(await withoutQueue());
    turns[1].push(await withWorker(db, false));
    turns[2].push(await withWorker(db, true));
  }
  db.close();
  const [bare, plain, writing] = turns.map(medians);
  report("Node.js jobs of 50 ms in 50 slots : no queue", plain.rate, bare.rate, "/s");
  report("their event loop's delay at p99 : no queue", plain.delayMs, bare.delayMs, "ms");
  report("its longest delay : no queue", plain.longestMs, bare.longestMs, "ms");
  report("the same jobs with a commit callback : no queue", writing.rate, bare.rate, "/s");
  report("their event loop's delay at p99 : no queue", writing.delayMs, bare.delayMs, "ms");
  report("its longest delay : no queue", writing.longestMs, bare.longestMs, "ms");
}

benchWaiting(process.argv[2] === "mongo_waiting");
