// Threads with a second connection, which wait while the event loop goes on.
"use strict";
const path = require("node:path");
const threads = require("node:worker_threads");
const { filesOf, query, storeOf, targets } = require("./connection.js");
const { sourceOf } = require("./drivers/index.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {{resolve: (rows: any[]) => void, reject: (error: unknown) => void}} Call */

const MAX_POOL_THREADS = 16;
const POOL_LINGER_MS = 250;

/**
 * Returns what a second connection needs to reach the same queue as `db`.
 * @param {Connection} db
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
 * A thread that is connected to the files, the store and the queue of `db`. It keeps the
 * process alive only while a call or close() is waiting for it.
 */
class Background {
  #thread;
  #port;
  /** The thread counts its replies here, so that querySync() can sleep until the next one. */
  #replyCount = new Int32Array(new SharedArrayBuffer(4));
  /** @type {Call[]} */
  #calls = [];
  /** @type {Promise<unknown>} */
  #exited;
  #isClosed = false;
  /** @type {unknown} */
  #failure;

  /**
   * @param {Connection} db
   * @param {ReturnType<typeof describe>} description
   */
  constructor(db, description = describe(db)) {
    const { port1, port2: port } = new threads.MessageChannel();
    const workerData = { driver: sourceOf(db), port, replyCount: this.#replyCount, ...description };
    const program = path.join(__dirname, "thread.js");
    this.#thread = new threads.Worker(program, { workerData, transferList: [port], execArgv: [] });
    this.#thread.on("error", (error) => {
      this.#failure = error;
      for (const call of this.#calls.splice(0)) call.reject(error);
    });
    this.#exited = new Promise((resolve) => this.#thread.once("exit", resolve));
    this.#port = port1.on("message", (message) => this.#receive(message));
    this.#port.unref();
    this.#thread.unref();
  }

  /**
   * Runs a statement on the thread, after those that were sent earlier.
   * @param {string} sql
   * @param {unknown[]} parameters
   * @returns {Promise<any[]>}
   */
  query(sql, ...parameters) {
    return new Promise((resolve, reject) => this.#start(sql, parameters, { resolve, reject }));
  }

  /**
   * Does what query() does, but blocks the event loop.
   * @param {string} sql
   * @param {unknown[]} parameters
   * @returns {any[]}
   */
  querySync(sql, ...parameters) {
    /** @type {{rows?: any[], error?: unknown}} */
    const reply = {};
    this.#start(sql, parameters, {
      resolve: (rows) => (reply.rows = rows),
      reject: (error) => (reply.error = error),
    });
    for (;;) {
      const count = Atomics.load(this.#replyCount, 0);
      this.#receivePending();
      if (reply.error) throw reply.error;
      if (reply.rows) return reply.rows;
      Atomics.wait(this.#replyCount, 0, count);
    }
  }

  /** Takes the thread's messages without waiting for the event loop. */
  #receivePending() {
    for (let next; (next = threads.receiveMessageOnPort(this.#port)); ) this.#receive(next.message);
  }

  async close() {
    this.#isClosed = true;
    this.#thread.ref();
    this.#port.postMessage("close");
    await this.#exited;
    this.#receivePending();
  }

  /**
   * @param {string} sql
   * @param {unknown[]} parameters
   * @param {Call} call
   */
  #start(sql, parameters, call) {
    if (this.#failure) throw this.#failure;
    this.#port.postMessage({ sql, parameters });
    this.#calls.push(call);
    this.#thread.ref();
  }

  /** @param {{rows: any[], error?: {message: string, fields: object}}} message */
  #receive({ rows, error }) {
    const call = this.#calls.shift();
    if (this.#calls.length === 0 && !this.#isClosed) this.#thread.unref();
    if (error) return call?.reject(Object.assign(new Error(error.message), error.fields));
    for (const row of rows) {
      if (row.value instanceof Uint8Array) row.value = Buffer.from(row.value);
    }
    return call?.resolve(rows);
  }
}

/**
 * @typedef {object} Pool
 * @property {string} key The description of the connection that the threads have copied.
 * @property {number} busy
 * @property {Map<Background, NodeJS.Timeout>} idle Each thread with the timer that closes it.
 * @property {Array<(value?: unknown) => void>} waiting
 */
/** @type {WeakMap<Connection, Pool>} */
const pools = new WeakMap();

/**
 * Runs a waiting statement on a pooled thread. Starting a thread costs more than a request does.
 * @param {Connection} db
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
    return await thread.query(sql, ...parameters).finally(() => {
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
