// A worker on an offline node. Usage: offline_worker.js SPEC, which test_offline_workers.py describes.
"use strict";
const fs = require("node:fs");
const Database = require("better-sqlite3");
const msg = require("sqlite-msg");

const spec = JSON.parse(process.argv[2]);
const { way, topic } = spec;

function reach(moment) {
  if (moment !== spec.stops_in) return;
  fs.writeFileSync(`${spec.name}.waiting`, "");
  while (!fs.existsSync(`${spec.name}.go`)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
}

function connect() {
  let hasSettled = false;
  function verbose(sql) {
    hasSettled ||= /INSERT INTO msg_(acks\(id, token|steps)/.test(sql);
    if (hasSettled && sql === "COMMIT") reach("commit");
  }
  const db = new Database(`${topic}.db`, { timeout: 120_000, verbose });
  msg.load(db, spec.target, { offline: true });
  return db;
}

function write(db, job) {
  if (way.includes("follow-up")) {
    db.prepare("SELECT msg_enqueue(?, ?)").get(`${topic}.next`, job.value); // This takes no write lock.
  } else {
    db.prepare("INSERT INTO done VALUES (?)").run(job.value);
    msg.enqueue(db, `${topic}.next`, job.value);
  }
}

function complete(job) {
  const { sql, parameters } = job.completeStatement();
  const own = connect();
  try {
    own.transaction(() => {
      if (way === "complete first") own.prepare(sql).run(...parameters);
      write(own, job);
      if (way !== "complete first") own.prepare(sql).run(...parameters);
    })();
  } finally {
    own.close();
  }
}

function handle(job) {
  reach("handler");
  write(db, job);
}

async function handleAsync(job) {
  const callback = () => write(db, job);
  if (way.startsWith("step")) return job.step("write", async () => reach("handler") ?? callback);
  reach("handler");
  return way.startsWith("complete") ? complete(job) : callback;
}

const db = connect();
const { lease_ms: leaseMs, idle_ms: idleMs } = spec.options;
const handler = /^(step|complete)|callback/.test(way) ? handleAsync : handle;
new msg.Worker(db, topic, handler, { leaseMs, idleMs }).run().then(() => db.close());
