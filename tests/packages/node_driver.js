// Gives the tests one way to use the driver that $MSG_DRIVER names. The default is better-sqlite3.
// It also lets them wait, move the clock of tests/support/clock.py, and record a step as an earlier attempt would.
"use strict";
const assert = require("node:assert/strict");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { getLoadablePath, load } = require("sqlite-msg");

const DRIVERS = {
  "better-sqlite3": () => ({
    Database: require("better-sqlite3"),
    inTransaction: (db) => db.inTransaction,
  }),
  "node:sqlite": () => ({
    Database: require("node:sqlite").DatabaseSync,
    options: { allowExtension: true },
    unusualOptions: { allowExtension: true, readBigInts: true, returnArrays: true },
    inTransaction: (db) => db.isTransaction,
  }),
  "bun:sqlite": () => {
    const { Database, constants } = require("bun:sqlite");
    return {
      Database,
      options: constants.SQLITE_OPEN_READWRITE | constants.SQLITE_OPEN_CREATE | constants.SQLITE_OPEN_URI,
      unusualOptions: { strict: true, safeIntegers: true },
      inTransaction: (db) => db.inTransaction,
    };
  },
};
// node:sqlite gives SQLite's result codes as numbers.
const CODES = { 5: "SQLITE_BUSY", 8: "SQLITE_READONLY", 13: "SQLITE_FULL", 19: "SQLITE_CONSTRAINT" };

const name = process.env.MSG_DRIVER ?? "better-sqlite3";
const driver = DRIVERS[name]();
const open = (file, options = driver.options) => new driver.Database(file, options);

// A released library has no controllable clock, so there the tests wait out a short lease in real time.
const hasClock = fs.readFileSync(getLoadablePath()).includes("MSG_TEST_CLOCK");
const LEASE_MS = hasClock ? 600_000 : 4000;
const PATIENCE_MS = 120_000;
const OFFSETS = { shift_ms: 0, paused_at_ms: 8, skipped_ms: 16 }; // These are members of struct shared_clock.

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

async function until(condition) {
  for (const end = Date.now() + PATIENCE_MS; !condition(); await sleep(10)) assert.ok(Date.now() < end, `${condition}`);
}

function blockUntil(condition) {
  for (const end = Date.now() + PATIENCE_MS; !condition(); block(10)) assert.ok(Date.now() < end, `${condition}`);
}

/** Opens two connections to a new file with the table `done`. The second one sees only what the first has committed. */
function openPair(file, queue) {
  const pair = [open(file), open(file)];
  pair[0].exec("PRAGMA journal_mode = wal; PRAGMA synchronous = off; CREATE TABLE done(value)");
  for (const connection of pair) load(connection, process.env.MSG_TEST_TARGET, { queue });
  return pair;
}

const columnOf = (db, sql, ...parameters) => db.prepare(sql).all(...parameters).map((row) => Object.values(row)[0]);

function changeClock(member, change) {
  const [file, value] = [fs.openSync(process.env.MSG_TEST_CLOCK, "r+"), new BigInt64Array(1)];
  const bytes = new Uint8Array(value.buffer);
  fs.readSync(file, bytes, 0, bytes.length, OFFSETS[member]);
  value[0] = change(value[0]);
  fs.writeSync(file, bytes, 0, bytes.length, OFFSETS[member]);
  fs.closeSync(file);
}

const addToClock = (member, ms) => changeClock(member, (value) => value + BigInt(ms));

/** Stops the extension's monotonic clock, also in child processes. It catches up when it resumes. */
function pauseClock() {
  // Bun cannot read the system's monotonic clock, so test_node.py says when that clock began.
  changeClock("paused_at_ms", () => BigInt(Date.now() - Number(process.env.MSG_TEST_CLOCK_START_MS)));
}

function resumeClock() {
  changeClock("paused_at_ms", () => 0n);
}

/** Moves the monotonic clock that the package reads in this thread. Timers do not notice that. */
function skipOwnClock(ms) {
  const earlier = process.hrtime.bigint;
  process.hrtime.bigint = () => earlier() + BigInt(ms) * 1_000_000n;
}

/** Lets time pass for renewals and timeouts. */
function skip(ms) {
  if (!hasClock) return void block(ms);
  block(2); // A renewal in the same millisecond would not move a lease.
  skipOwnClock(ms);
  addToClock("skipped_ms", ms);
}

/** Lets time pass for leases too. The wall clock returns to the real time after the test `t`. */
function advance(t, ms) {
  if (hasClock) {
    addToClock("shift_ms", ms);
    t.after(() => addToClock("shift_ms", -ms));
  }
  skip(ms);
}

/**
 * Stores `result` for the step `step` from another file, after the worker on `db` has found no such step.
 * That happens `before` the worker's own "INSERT", or its "COMMIT". Call this before `db` has recorded any step.
 */
function recordLate(db, { step, result, before = "INSERT" }, target, settings) {
  function record(id, token) {
    const other = open(":memory:");
    load(other, target, settings);
    const sql = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ? ->> '$')";
    other.prepare(sql).run(id, token, step, JSON.stringify(result));
    other.close();
  }
  const prepare = db.prepare.bind(db);
  db.prepare = (sql) => {
    const statement = prepare(sql);
    for (const method of sql.startsWith("INSERT INTO msg_steps") ? ["run", "all"] : []) {
      const insert = statement[method].bind(statement);
      statement[method] = (...parameters) => {
        const [id, token, inserted] = parameters.flat();
        if (inserted === step && before === "INSERT") record(id, token);
        const rows = insert(...parameters);
        if (inserted === step && before === "COMMIT") record(id, token);
        return rows;
      };
    }
    return statement;
  };
}

/** Returns a function that gives the same numbers from 0 to 1 for the same seed. */
function randomFrom(seed) {
  return () => (seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0) / 2 ** 32;
}

// Returns the functions that declare a case. With $MSG_STORES_DIFFER, only those of `storeTest` run: their
// outcome depends on the store, or they need a server. The others would only repeat a run on the local store.
function declarers(test) {
  return { test: process.env.MSG_STORES_DIFFER ? test.skip : test, storeTest: test };
}

module.exports = {
  ...driver,
  LEASE_MS,
  PATIENCE_MS,
  advance,
  block,
  blockUntil,
  columnOf,
  declarers,
  openPair,
  pauseClock,
  randomFrom,
  recordLate,
  resumeClock,
  skip,
  skipOwnClock,
  until,
  name,
  open,
  codeOf: (error) => CODES[error.errcode & 0xff] ?? error.code,
};
