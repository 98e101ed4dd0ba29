// The Node.js worker for a row of worker_scenarios.json. test_scenarios.py starts it and checks.
"use strict";
const { once } = require("node:events");
const fs = require("node:fs");
const msg = require("sqlite-msg");
const { block, open, skipOwnClock } = require("./node_driver.js");

const spec = JSON.parse(process.argv[2]);

function connect() {
  const db = open(spec.file);
  db.exec("PRAGMA busy_timeout = 120000");
  msg.load(db, spec.target);
  return db;
}

const db = connect();
const other = connect();
db.exec("PRAGMA foreign_keys = on");

/** Waits while test_scenarios.py moves the clock beyond the lease. */
function linger() {
  const waiting = `${spec.file}.waiting`;
  fs.writeFileSync(waiting, "");
  while (fs.existsSync(waiting)) block(10);
  skipOwnClock(spec.options.lease_ms);
}

// These steps need the write lock to be free, so they run in an async handler.
const BEFORE_TRANSACTION = {
  release: (job) => other.prepare("SELECT msg_release(?, ?)").get(job.id, job.token),
  cancel: (job) => other.prepare("DELETE FROM msg_jobs WHERE id = ?").run(job.id),
  steal(job) {
    other.prepare("DELETE FROM msg_locks WHERE id = ?").run(job.id);
    other.prepare("SELECT id FROM msg_claim(?, 1, 600000)").all(spec.topic);
  },
  await_signal: ({ signal }) => signal.aborted || once(signal, "abort"),
};

const IN_TRANSACTION = {
  write: (job) => void db.prepare("INSERT INTO done VALUES (?)").run(job.value),
  send: (job) => void msg.enqueue(db, `${spec.topic}.out`, job.value),
  violate: () => void db.exec("INSERT INTO child VALUES (1)"),
  sleep: () => void block(110), // This exceeds the scenarios' timeouts.
  linger,
  fail() {
    throw new Error("boom");
  },
  reject() {
    throw new msg.Reject("card declined");
  },
  snooze() {
    throw new msg.Snooze(3_600_000.5);
  },
  return: () => 42,
  unstorable: () => new Set([1]),
  exit: () => process.exit(3),
  pause: linger,
  kill: () => process.kill(process.pid, "SIGKILL"),
};

let deliveries = 0;

function start(job) {
  if (++deliveries === spec.deliveries) worker.stop();
  return spec.jobs[job.value];
}

const finish = (job, steps) => steps.map((step) => IN_TRANSACTION[step](job)).at(-1);
const isEarly = (step) => step in BEFORE_TRANSACTION;

async function asyncHandler(job) {
  const steps = start(job);
  for (const step of steps.filter(isEarly)) await BEFORE_TRANSACTION[step](job);
  return () => finish(job, steps.filter((step) => !isEarly(step)));
}

const needsAsync = Object.values(spec.jobs).flat().some(isEarly);
const handler = needsAsync ? asyncHandler : (job) => finish(job, start(job));
const { lease_ms: leaseMs, timeout_ms: timeoutMs, batch } = spec.options;
const worker = new msg.Worker(db, spec.topic, handler, { leaseMs, timeoutMs, batch });
worker.run().then((done) => {
  console.log(String(done));
  other.close();
  db.close();
});
