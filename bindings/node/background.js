// Threads with a second connection, which wait and renew leases while the event loop goes on.
"use strict";
const path = require("node:path");
const threads = require("node:worker_threads");
const { filesOf, query, storeOf, targets } = require("./connection.js");
/** @typedef {import("./index.js").Database} Database */
/** @typedef {{resolve: (rows: any[]) => void, reject: (error: unknown) => void}} Call */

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
    pragmas: ["fullfsync", "checkpoint_fullfsync"].map((name) => `${name} = ${query(db, `PRAGMA ${name}`)[0][name]}`),
    target: targets.get(db),
    settings: Object.fromEntries(settings.map((row) => [row.name, row.value])),
    store: storeOf(db, files),
  };
}

/**
 * A thread that is connected to the files, the store and the queue of `db`. Unless it holds claims,
 * it keeps the process alive only while a call or close() is waiting for it.
 */
class Background {
  #thread;
  #port;
  /** The thread counts its replies here, so that callSync() can sleep until the next one. */
  #replyCount = new Int32Array(new SharedArrayBuffer(4));
  /** @type {Call[]} */
  #calls = [];
  #onLost;
  /** @type {Promise<unknown>} */
  #exited;
  #isClosed = false;
  /** @type {unknown} */
  #failure;

  /**
   * @param {Database} db
   * @param {ReturnType<typeof describe> & {leaseMs?: number}} description
   * @param {(key: string) => void} [onLost] Receives the claims that the thread has lost.
   */
  constructor(db, description = describe(db), onLost = undefined) {
    const { port1, port2: port } = new threads.MessageChannel();
    const workerData = { driver: driverOf(db), port, replyCount: this.#replyCount, ...description };
    const program = path.join(__dirname, "thread.js");
    this.#thread = new threads.Worker(program, { workerData, transferList: [port], execArgv: [] });
    this.#thread.on("error", (error) => {
      this.#failure = error;
      for (const call of this.#calls.splice(0)) call.reject(error);
    });
    this.#exited = new Promise((resolve) => this.#thread.once("exit", resolve));
    this.#onLost = onLost;
    this.#port = port1.on("message", (message) => this.#receive(message));
    this.#port.unref();
    this.#thread.unref();
  }

  /**
   * Calls a method of thread.js, after the calls that were made earlier.
   * @param {"query" | "claim"} method
   * @param {unknown[]} parameters
   * @returns {Promise<any[]>}
   */
  call(method, ...parameters) {
    return new Promise((resolve, reject) => this.#start(method, parameters, { resolve, reject }));
  }

  /**
   * Does what call() does, but blocks the event loop.
   * @param {"query"} method
   * @param {unknown[]} parameters
   * @returns {any[]}
   */
  callSync(method, ...parameters) {
    /** @type {{rows?: any[], error?: unknown}} */
    const reply = {};
    this.#start(method, parameters, {
      resolve: (rows) => (reply.rows = rows),
      reject: (error) => (reply.error = error),
    });
    for (;;) {
      const count = Atomics.load(this.#replyCount, 0);
      this.receivePending();
      if (reply.error) throw reply.error;
      if (reply.rows) return reply.rows;
      Atomics.wait(this.#replyCount, 0, count);
    }
  }

  /**
   * Calls a method of the thread's Claims that has no reply.
   * @param {"hold" | "report"} method
   * @param {unknown[]} parameters
   */
  tell(method, parameters) {
    this.#port.postMessage({ method, parameters });
  }

  /** Takes the thread's messages without waiting for the event loop. */
  receivePending() {
    for (let next; (next = threads.receiveMessageOnPort(this.#port)); ) this.#receive(next.message);
  }

  async close() {
    this.#isClosed = true;
    this.#thread.ref();
    this.#port.postMessage({ method: "close" });
    await this.#exited;
    this.receivePending();
  }

  /**
   * @param {string} method
   * @param {unknown[]} parameters
   * @param {Call} call
   */
  #start(method, parameters, call) {
    if (this.#failure) throw this.#failure;
    this.#port.postMessage({ method, parameters });
    this.#calls.push(call);
    this.#thread.ref();
  }

  /** @param {{rows: any[], error?: {message: string, code?: string}, lost?: string}} message */
  #receive({ rows, error, lost }) {
    if (lost) return this.#onLost?.(lost);
    const call = this.#calls.shift();
    if (this.#calls.length === 0 && !this.#isClosed && !this.#onLost) this.#thread.unref();
    if (error) return call?.reject(Object.assign(new Error(error.message), { code: error.code }));
    for (const row of rows) {
      if (row.value instanceof Uint8Array) row.value = Buffer.from(row.value);
    }
    return call?.resolve(rows);
  }
}

/** Offers the methods of Claims, and runs them on a thread. */
class BackgroundClaims extends Background {
  /** @param {ConstructorParameters<typeof import("./claims.js").Claims>} parameters */
  constructor(...[db, leaseMs, onLost]) {
    super(db, { ...describe(db), leaseMs }, onLost);
  }

  /** @param {Parameters<import("./claims.js").Claims["claim"]>} parameters */
  claim(...parameters) {
    return this.call("claim", ...parameters);
  }

  /** @param {Parameters<import("./claims.js").Claims["hold"]>} parameters */
  hold(...parameters) {
    this.tell("hold", parameters);
  }

  /** @param {Parameters<import("./claims.js").Claims["report"]>} parameters */
  report(...parameters) {
    this.tell("report", parameters);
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
 * @param {string} sql
 * @param {unknown[]} parameters
 */
async function queryInPool(db, sql, ...parameters) {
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
    return await thread.call("query", sql, ...parameters).finally(() => {
      const close = () => pool.idle.delete(thread) && thread.close();
      pool.idle.set(thread, setTimeout(close, POOL_LINGER_MS));
    });
  } finally {
    const next = pool.waiting.shift();
    if (next) next();
    else pool.busy--;
  }
}

module.exports = { Background, BackgroundClaims, queryInPool };
