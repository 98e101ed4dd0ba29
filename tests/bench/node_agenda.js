// This measures empty tasks on MongoDB beside agenda. One process enqueues them, and starts this file
// again as the worker. node.sh runs it in a temporary folder, and peers.c reads its figures.
"use strict";
const assert = require("node:assert/strict");
const { fork } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const Database = require("better-sqlite3");
const { defineTask, load, Worker } = require("sqlite-msg");
const { median, newDatabase, report } = require("./node_shared.js");

const ROUNDS = 3;
const BACKLOG = 500;
// The jobs for an idle worker are spread evenly over agenda's polling interval of 5 s.
const IDLE_JOBS = 20;
const GAP_MS = 250;
const TIMEOUT_MS = 120_000;

/**
 * @typedef {object} Queue
 * @property {(number: number) => unknown} enqueue
 * @property {(count: number, onStart: (number: number) => void) => Promise<void>} work Runs a worker until it has
 *   stored the end of `count` jobs.
 * @property {() => unknown} countDone Asks the server how many jobs have succeeded.
 * @property {() => unknown} close
 */

/**
 * @typedef {object} Work
 * @property {number} workMs The time from the worker's start until its end.
 * @property {number[]} startsMs When each job started, by its number.
 */

/** @returns {number} The time on a clock that all processes share. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * @param {string} url
 * @param {import("sqlite-msg").WorkerOptions} options
 * @returns {Queue}
 */
function openOurs(url, options) {
  const db = new Database(`${randomUUID()}.db`);
  db.exec("PRAGMA journal_mode = wal");
  load(db, url);
  /** @type {(number: number) => void} */
  let handle;
  const task = defineTask("empty", async ({ number }) => handle(number));
  return {
    enqueue: (number) => task.enqueue(db, { number }),
    async work(count, onStart) {
      const worker = new Worker(db, [task], options);
      handle = (number) => {
        onStart(number);
        if (--count === 0) worker.stop();
      };
      await worker.run();
    },
    countDone: () => db.prepare("SELECT count(*) FROM msg_runs WHERE outcome = 'done'").pluck().get(),
    close: () => db.close(),
  };
}

/**
 * @param {string} url
 * @param {boolean} watches Whether a change stream wakes the worker, which otherwise only polls.
 * @returns {Promise<Queue>}
 */
async function openAgenda(url, watches) {
  const { Agenda } = await import("agenda");
  const { MongoBackend, MongoChangeStreamNotificationChannel } = await import("@agendajs/mongo-backend");
  const { MongoClient } = await import("mongodb");
  const client = await MongoClient.connect(url);
  const db = client.db();
  const agenda = new Agenda({ backend: new MongoBackend({ mongo: db }) });
  await agenda.ready;
  return {
    enqueue: (number) => agenda.now("empty", { number }),
    async work(count, onStart) {
      agenda.define("empty", async (job) => onStart(job.attrs.data.number));
      if (watches) agenda.notifyVia(new MongoChangeStreamNotificationChannel({ db }));
      const completed = new Promise((resolve) => agenda.on("complete", () => --count === 0 && resolve(null)));
      await agenda.start();
      await completed;
      await agenda.stop();
    },
    countDone: () => db.collection("agendaJobs").countDocuments({ lastFinishedAt: { $ne: null }, failedAt: null }),
    close: () => client.close(),
  };
}

/** @type {Record<string, (url: string) => Queue | Promise<Queue>>} */
const PRODUCTS = {
  ours: (url) => openOurs(url, {}),
  oursLikeAgenda: (url) => openOurs(url, { concurrency: 5 }),
  agenda: (url) => openAgenda(url, false),
  agendaWatching: (url) => openAgenda(url, true),
};

/**
 * This is the worker's process. It sends one message when job 0 starts, and its Work at the end.
 * @param {string} product
 * @param {string} url
 * @param {string} count
 */
async function beWorker(product, url, count) {
  const queue = await PRODUCTS[product](url);
  /** @type {number[]} */
  const startsMs = [];
  // The time counts from here and not from the first job, because agenda locks its whole backlog before it runs any.
  const startMs = nowMs();
  await queue.work(Number(count), (number) => {
    assert.equal(startsMs[number], undefined, "A job has run twice.");
    startsMs[number] = nowMs();
    if (number === 0) process.send?.("started");
  });
  const workMs = nowMs() - startMs;
  assert.equal(await queue.countDone(), Number(count));
  assert.equal(Object.keys(startsMs).length, Number(count));
  await queue.close();
  // agenda leaves a timer of five minutes behind for each job, so the process would not end by itself.
  process.send?.({ workMs, startsMs }, () => process.exit());
}

/**
 * Runs `count` jobs in a new process.
 * @param {string} product
 * @param {string} url
 * @param {number} count
 * @param {() => Promise<void>} [meanwhile] Is called when job 0 has started.
 * @returns {Promise<Work>}
 */
async function runWorker(product, url, count, meanwhile) {
  const worker = fork(__filename, [product, url, String(count)], { timeout: TIMEOUT_MS, killSignal: "SIGKILL" });
  /** @type {any} */
  let work;
  worker.on("message", (message) => (message === "started" ? meanwhile?.() : (work = message)));
  assert.deepEqual(await once(worker, "close"), [0, null], `The worker of ${product} has failed.`);
  return work;
}

/**
 * Enqueues a backlog job by job, and then lets a worker run it.
 * @param {string} product
 * @returns {Promise<{ enqueued: number, run: number }>} Jobs a second.
 */
async function drain(product) {
  const url = newDatabase();
  const queue = await PRODUCTS[product](url);
  await queue.enqueue(0); // The first job creates the collections.
  const startMs = nowMs();
  for (let number = 1; number <= BACKLOG; number++) await queue.enqueue(number);
  const enqueueMs = nowMs() - startMs;
  await queue.close();
  const { workMs } = await runWorker(product, url, BACKLOG + 1);
  return { enqueued: (BACKLOG / enqueueMs) * 1000, run: ((BACKLOG + 1) / workMs) * 1000 };
}

/**
 * @param {string} product
 * @returns {Promise<number>} The median time from an enqueue until an idle worker starts the job.
 */
async function startDelayMs(product) {
  const url = newDatabase();
  const queue = await PRODUCTS[product](url);
  await queue.enqueue(0);
  /** @type {number[]} */
  const sentMs = [];
  const { startsMs } = await runWorker(product, url, IDLE_JOBS + 1, async () => {
    for (let number = 1; number <= IDLE_JOBS; number++) {
      await sleep(GAP_MS);
      sentMs.push(nowMs());
      await queue.enqueue(number);
    }
  });
  await queue.close();
  return median(sentMs.map((ms, index) => startsMs[index + 1] - ms));
}

async function benchAgenda() {
  const products = ["ours", "oursLikeAgenda", "agenda"];
  /** @type {Awaited<ReturnType<typeof drain>>[][]} */
  const turns = products.map(() => []);
  for (let round = 0; round < ROUNDS; round++) {
    for (const [index, product] of products.entries()) turns[index].push(await drain(product));
  }
  const [ours, likeAgenda, agenda] = turns.map((rates) => ({
    enqueued: median(rates.map((rate) => rate.enqueued)),
    run: median(rates.map((rate) => rate.run)),
  }));
  report("Tasks enqueued : agenda", ours.enqueued, agenda.enqueued, "/s");
  report("Tasks run by one process : agenda", ours.run, agenda.run, "/s");
  report("The same with concurrency 5 : agenda", likeAgenda.run, agenda.run, "/s");
  const oursMs = await startDelayMs("ours");
  report("Until an idle worker starts a task : agenda", oursMs, await startDelayMs("agenda"), "ms");
  report("The same with agenda's change stream : agenda", oursMs, await startDelayMs("agendaWatching"), "ms");
}

if (process.send) beWorker(process.argv[2], process.argv[3], process.argv[4]);
else benchAgenda();
