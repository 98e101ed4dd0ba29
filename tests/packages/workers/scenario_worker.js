// The Node.js worker for a row of worker_scenarios.json. test_scenarios.py starts it and checks.
"use strict";
const { once } = require("node:events");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const msg = require("sqlite-msg");
const { block, open, recordLate, skipOwnClock } = require("./node_driver.js");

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
if (spec.late) recordLate(db, spec.late, spec.target);

/** Waits while test_scenarios.py moves the clock or begins an outage. */
function linger() {
  const waiting = `${spec.file}.waiting`;
  fs.writeFileSync(waiting, "");
  while (fs.existsSync(waiting)) block(10);
  skipOwnClock(spec.options.lease_ms ?? 0);
}

function wrap(action) {
  try {
    action();
  } catch (cause) {
    throw new Error("outer", { cause: new Error("inner", { cause }) });
  }
}

function complete(job, end) {
  const { sql, parameters } = job.completeStatement();
  other.exec("BEGIN IMMEDIATE");
  try {
    other.prepare("INSERT INTO done VALUES (?)").run(job.value);
    other.prepare(sql).run(...parameters);
  } finally {
    other.exec(end);
  }
}

const write = (job) => void db.prepare("INSERT INTO done VALUES (?)").run(job.value);
const note = (value) => fs.appendFileSync(`${spec.file}.effects`, `${value}\n`);
const effect = (job) => note(job.value);
const charge = (job) => effect(job) ?? write;
const awaitSignal = ({ signal }) => signal.aborted || once(signal, "abort");
let hasSnoozed = false;
let claimOfC; // The job has none unless it shares a claim with the job that cancels it.

// These steps need the write lock to be free, so they run in an async handler.
const BEFORE_TRANSACTION = {
  release: (job) => other.prepare("SELECT msg_release(?, ?)").get(job.id, job.token),
  cancel: (job) => other.prepare("DELETE FROM msg_jobs WHERE id = ?").run(job.id),
  steal(job) {
    other.prepare("DELETE FROM msg_locks WHERE id = ?").run(job.id);
    other.prepare("SELECT id FROM msg_claim(?, 1, 600000)").all(spec.topic);
  },
  await_signal: awaitSignal,
  async await_sole_claim(job) {
    const claims = other.prepare("SELECT id FROM msg_locks WHERE topic = ?");
    while (claims.all(spec.topic).some(({ id }) => id !== job.id)) await sleep(10);
  },
  hang: linger,
  outage: linger,
  signal: (job) => msg.signal(other, job.id, "go"),
  step: (job) => job.step("charge", async () => charge(job)),
  taken_step: (job) => job.step("send", async () => () => IN_TRANSACTION.send_taken(job)),
  noted_step: (job) => BEFORE_TRANSACTION.step(job).then(note),
  partial_step: (job) => job.step("pages", async () => (await awaitSignal(job)) && write),
  unstorable_step: (job) => job.step("tags", async () => new Set([1])),
  step_beside_failure: (job) =>
    Promise.all([job.step("charge", async () => charge(await sleep(200, job))), sleep(100).then(IN_TRANSACTION.fail)]),
  failure_beside_wait: (job) =>
    Promise.all([job.step("charge", async () => sleep(50).then(IN_TRANSACTION.fail)), job.wait("go")]),
  rejection_beside_timeout: (job) =>
    Promise.all([job.step("hang", async () => awaitSignal(job)), sleep(50).then(IN_TRANSACTION.reject)]),
  long_sleep: (job) => job.sleep("rest", "1h"),
  past_sleep: (job) => job.sleep("rest", 0),
  wait: (job) => job.wait("go", "1h"),
  noted_wait: (job) => job.wait("go", 0).then(note),
  caught_wait: (job) => (async () => job.wait("go"))().catch(() => {}),
  complete: (job) => complete(job, "COMMIT"),
  undone_complete: (job) => complete(job, "ROLLBACK"),
};

const IN_TRANSACTION = {
  write,
  effect,
  send: (job) => void msg.enqueue(db, `${spec.topic}.out`, job.value),
  send_taken: (job) => void msg.enqueue(db, `${spec.topic}.out`, job.value, { id: job.id }),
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
  wrapped_send: (job) => wrap(() => IN_TRANSACTION.send(job)),
  wrapped_reject: () => wrap(IN_TRANSACTION.reject),
  bad_snooze() {
    throw new msg.Snooze("soon");
  },
  snooze_once() {
    if (hasSnoozed) return;
    hasSnoozed = true;
    throw new msg.Snooze(0);
  },
  cancel_c(job) {
    const { id } = db.prepare("SELECT id FROM msg_jobs WHERE topic = ? AND value = 'c'").get(job.topic);
    claimOfC = db.prepare("SELECT id, token FROM msg_locks WHERE id = ?").get(id);
    db.prepare("DELETE FROM msg_jobs WHERE id = ?").run(id);
  },
  await_loss_of_c() {
    const read = db.prepare("SELECT msg_claim_state(?, ?) AS state");
    while (claimOfC && read.get(claimOfC.id, claimOfC.token).state === "held") block(10);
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
  const rest = steps.filter((step) => !isEarly(step));
  // After a completion no callback runs, and a result alone needs none.
  if (steps.includes("complete") || rest.every((step) => step === "return")) return finish(job, rest);
  return () => finish(job, rest);
}

const needsAsync = Object.values(spec.jobs).flat().some(isEarly);
const handler = needsAsync ? asyncHandler : (job) => finish(job, start(job));
const { lease_ms: leaseMs, timeout_ms: timeoutMs } = spec.options;
const worker = new msg.Worker(db, spec.topic, handler, { leaseMs, timeoutMs });
worker.run().then((done) => {
  console.log(String(done));
  other.close();
  db.close();
});
