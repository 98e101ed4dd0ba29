// The Node.js worker of test_shared_claims.py. It does what each job's value says, and prints the log of that.
"use strict";
const { load, Worker } = require("sqlite-msg");

const [given, hasWork, resume] = process.argv.slice(2);
const { prefix, options, kind, slowMs } = JSON.parse(given);
const db = require("better-sqlite3")("shop.db", { timeout: 120_000 });
const log = [];
let phase = 0;

function handle({ value, attempts, token }) {
  const job = typeof value === "string" ? JSON.parse(value) : value;
  const entry = { job, attempt: attempts, token, phase, rows: "The statement failed." };
  log.push(entry);
  const statement = job.sql && db.prepare(job.sql);
  if (statement && !statement.reader) statement.run();
  entry.rows = statement?.reader ? statement.raw().all() : [];
  if (job.is_slow) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, slowMs);
  if (job.fails && attempts === 1) throw new Error("This job fails once.");
}

async function main() {
  db.pragma("synchronous = off");
  load(db, process.env.MSG_TARGET);
  const handler = kind === "sync" ? handle : async (job) => handle(job);
  const worker = new Worker(db, `${prefix}.*`, handler, { ...options, idleMs: 0, onError() {} });
  while (db.prepare(hasWork).pluck().get(`${prefix}.*`) > 0) {
    await worker.run();
    phase += db.prepare(resume).pluck().get(`${prefix}.main`);
  }
  console.log(JSON.stringify(log));
}

main();
