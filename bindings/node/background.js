// Threads with a second connection, which wait and renew leases while the event loop goes on.
"use strict";
const { once } = require("node:events");
const path = require("node:path");
const threads = require("node:worker_threads");
const { filesOf, query, storeOf, targets } = require("./connection.js");
/** @typedef {import("./index.js").Database} Database */
/** @typedef {{sql: string, parameters: unknown[]}} Statement */

const MAX_POOL_THREADS = 16;
const POOL_LINGER_MS = 250;

/**
 * Finds the driver that made `db`. Another installation of it would be a second copy of SQLite.
 * @param {Database} db
 */
function driverOf(db) {
  const loaded = Object.values(require.cache).find((entry) => entry?.exports === db.constructor);
  return loaded?.filename ?? "better-sqlite3";
}

/**
 * Returns what a second connection needs to reach the same queue as `db`.
 * @param {Database} db
 */
function describe(db) {
  const settings = query(db, "SELECT name, value FROM msg_settings WHERE name <> 'journal_mode'");
  const files = filesOf(db);
  return {
    files: Object.fromEntries(files.filter((f) => f.filename).map((f) => [f.name, f.filename])),
    target: targets.get(db),
    settings: Object.fromEntries(settings.map((row) => [row.name, row.value])),
    store: storeOf(db, files),
  };
}

/** A thread that is connected to the files, the store and the queue of `db`. */
class Background {
  #thread;
  /** @type {Promise<unknown>} */
  #exited;
  /** @type {unknown} */
  #failure;

  /** @param {Database} db */
  constructor(db, description = describe(db)) {
    const workerData = { driver: driverOf(db), ...description };
    this.#thread = new threads.Worker(path.join(__dirname, "thread.js"), { workerData, execArgv: [] });
    this.#thread.on("error", (error) => (this.#failure = error));
    this.#exited = new Promise((resolve) => this.#thread.once("exit", resolve));
  }

  /**
   * Runs a statement on the thread. The caller awaits one result before it asks for the next.
   * @param {Statement} statement
   * @returns {Promise<any[]>}
   */
  async query(statement) {
    if (this.#failure) throw this.#failure;
    this.#thread.postMessage(statement);
    const [{ rows, error }] = await once(this.#thread, "message");
    if (error) throw Object.assign(new Error(error.message), { code: error.code });
    for (const row of rows) {
      if (row.value instanceof Uint8Array) row.value = Buffer.from(row.value);
    }
    return rows;
  }

  /**
   * Repeats a statement until the next call of any method, even while the event loop is blocked.
   * @param {Statement} statement
   * @param {number} intervalMs
   */
  repeat(statement, intervalMs) {
    this.#thread.postMessage({ ...statement, intervalMs });
  }

  async close() {
    this.#thread.postMessage(null);
    await this.#exited;
  }
}

/**
 * @typedef {object} Pool
 * @property {string} key The description of the connection that the threads have copied.
 * @property {number} busy
 * @property {Map<Background, NodeJS.Timeout>} idle Each thread with the timer that closes it.
 * @property {Array<(value?: unknown) => void>} waiting
 */
/** @type {WeakMap<Database, Pool>} */
const pools = new WeakMap();

/**
 * Runs a waiting statement on a pooled thread. Starting a thread costs more than a request does.
 * @param {Database} db
 * @param {Statement} statement
 */
async function queryInPool(db, statement) {
  const description = describe(db);
  const key = JSON.stringify(description);
  const last = pools.get(db);
  /** @type {Pool} */
  const pool = last?.key === key ? last : { key, busy: 0, idle: new Map(), waiting: [] };
  pools.set(db, pool);
  if (pool.busy < MAX_POOL_THREADS) pool.busy++;
  else await new Promise((resolve) => pool.waiting.push(resolve));
  try {
    const thread = [...pool.idle.keys()].pop() ?? new Background(db, description);
    clearTimeout(pool.idle.get(thread));
    pool.idle.delete(thread);
    return await thread.query(statement).finally(() => {
      const close = () => pool.idle.delete(thread) && thread.close();
      pool.idle.set(thread, setTimeout(close, POOL_LINGER_MS));
    });
  } finally {
    const next = pool.waiting.shift();
    if (next) next();
    else pool.busy--;
  }
}

module.exports = { Background, queryInPool };
