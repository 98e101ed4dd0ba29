// Threads with a second connection, which wait while the event loop goes on.
"use strict";
const path = require("node:path");
const threads = require("node:worker_threads");
const { evaluate, filesOf, query, storeOf, targets } = require("./connection.js");
const { sourceOf } = require("./drivers/index.js");
/** @typedef {import("./index.js").Connection} Connection */
/** @typedef {(rows: any[], ageMs: number) => void} OnRows The rows have waited this long for the event loop. */
/** @typedef {{resolve: OnRows, reject: (error: unknown) => void, yields: boolean}} Call */
/** @typedef {{message: string, fields: object}} Failure An error on its way from a thread. */
/** @typedef {{sql: string, parameters: unknown[]}} Statement */
/** @typedef {import("./acknowledge.js").Acknowledgement} Acknowledgement */
/**
 * @typedef {object} Calls One transaction that sends remote calls. Each gets a row, with an `id` or an `error` if any.
 * @property {Array<{topic: string, payload: [string, unknown], options: string, endsAt: number}>} calls
 * @property {Int32Array} states Each call is UNSENT until the thread has TAKEN it or its caller has LEFT.
 * @property {boolean} isLocal
 */
/** @typedef {(Statement & {yields?: true}) | Acknowledgement | Calls} Message The next call ends a wait that yields. */
/**
 * @typedef {object} Description What a second connection needs to reach a queue.
 * @property {Record<string, string | undefined>} files
 * @property {string[]} pragmas
 * @property {boolean} [skipsSync] Nothing that it commits has to outlast a power failure.
 * @property {string | null} [target]
 * @property {Record<string, unknown>} settings
 * @property {{id?: number, isLocal: boolean, refusal?: string}} store
 */

const POOL_THREADS = 4;
const POOL_LINGER_MS = 250;
const EXIT_POLL_MS = 20;
const EXIT_LIMIT_MS = 60_000;
// These are the indexes of the numbers that a thread shares, and the values of its phase.
const [SERIAL, PHASE] = [0, 1];
const [IDLE, BUSY, EXITING] = [0, 1, 2];
const [UNSENT, TAKEN, LEFT] = [0, 1, 2];

/** @type {Set<Background>} */
const live = new Set();

/** better-sqlite3 aborts the process if it throws in a thread that is being ended, so an exit waits for each call. */
function finishBackgroundCalls() {
  live.forEach((background) => background.finishCall());
}

/** @param {Failure} failure */
function errorOf({ message, fields }) {
  return Object.assign(new Error(message), fields);
}

/**
 * Returns the settings for a second connection. Those that are null keep MSG_OPTIONS out.
 * @param {Connection} db
 */
function settingsOf(db) {
  const rows = query(db, "SELECT name, value FROM msg_settings");
  const inForce = Object.fromEntries(rows.map((row) => [row.name, row.value]));
  return { ...inForce, journal_mode: null };
}

/**
 * Describes a second connection with the same files and settings as `db`.
 * @param {Connection} db
 * @returns {Description}
 */
function describe(db) {
  const settings = settingsOf(db);
  const files = filesOf(db);
  const store = storeOf(db, files);
  const shared = files.filter(({ filename }) => filename);
  const pragmas = ["fullfsync", "checkpoint_fullfsync"];
  for (const { name } of shared) pragmas.push(`"${name.replaceAll('"', '""')}".synchronous`);
  return {
    files: Object.fromEntries(shared.map(({ name, filename }) => [name, filename])),
    pragmas: pragmas.map((name) => `${name} = ${Object.values(query(db, `PRAGMA ${name}`)[0])[0]}`),
    target: store.isLocal ? `local:${store.schema}` : targets.get(db) || process.env.MSG_TARGET,
    settings,
    store,
  };
}

/**
 * A thread that is connected to the files, the store and the queue of `db`. It keeps the
 * process alive only while a call or close() is waiting for it.
 */
class Background {
  #db;
  #thread;
  #port;
  /** The thread shows here the serial number of its connection, and whether it is in a call. */
  #shared = new Int32Array(new SharedArrayBuffer(8));
  /** @type {Call[]} */
  #calls = [];
  /** @type {Promise<unknown>} */
  #exited;
  #isClosed = false;
  /** @type {boolean | undefined} */
  #keepsAlive;
  /** @type {unknown} */
  #failure;

  /**
   * @param {Connection} db
   * @param {Description} description
   */
  constructor(db, description = describe(db)) {
    const { port1, port2: port } = new threads.MessageChannel();
    const workerData = { driver: sourceOf(db), port, shared: this.#shared, ...description };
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
    this.#db = db;
    live.add(this);
    this.#exited.then(() => live.delete(this));
  }

  /**
   * Runs a statement on the thread, after those that were sent earlier.
   * @param {string} sql
   * @param {unknown[]} parameters
   * @returns {Promise<any[]>}
   */
  query(sql, ...parameters) {
    return this.call({ sql, parameters });
  }

  /**
   * @param {Message} message
   * @param {OnRows} [onRows] Unlike the promise, this gets the reply even as the process exits.
   * @returns {Promise<any[]>}
   */
  call(message, onRows) {
    return new Promise((resolve, reject) => {
      if (this.#failure) throw this.#failure;
      this.#port.postMessage(message);
      const last = this.#calls.at(-1);
      const yields = "yields" in message;
      this.#calls.push({ resolve: (rows, ageMs) => void (onRows?.(rows, ageMs), resolve(rows)), reject, yields });
      this.#updateRef();
      if (last?.yields) this.wake();
    });
  }

  /**
   * Lets the thread settle a finished call by itself unless the acknowledgement follows soon. It sends no reply.
   * @param {import("./acknowledge.js").Finished} finishedCall
   */
  noteFinishedCall(finishedCall) {
    this.#port.postMessage({ finishedCall });
  }

  /** Takes the thread's messages without waiting for the event loop. */
  #receivePending() {
    for (let next; (next = threads.receiveMessageOnPort(this.#port)); ) this.#receive(next.message);
  }

  /** Ends the wait of the running call, takes its reply, and lets no other call begin. */
  finishCall() {
    const endsAt = performance.now() + EXIT_LIMIT_MS; // A thread that has crashed stays in its call.
    while (performance.now() < endsAt && Atomics.compareExchange(this.#shared, PHASE, IDLE, EXITING) === BUSY) {
      this.wake();
      Atomics.wait(this.#shared, PHASE, BUSY, EXIT_POLL_MS);
    }
    this.#receivePending();
  }

  /** @param {boolean} keepsAlive From now on this, and not an open call, decides whether the process lives. */
  keepAlive(keepsAlive) {
    if (keepsAlive === this.#keepsAlive) return;
    this.#keepsAlive = keepsAlive;
    this.#updateRef();
  }

  #updateRef() {
    if (this.#isClosed || (this.#keepsAlive ?? this.#calls.length > 0)) this.#thread.ref();
    else this.#thread.unref();
  }

  /** Ends the thread's wait, or else its next one. */
  wake() {
    const serial = Atomics.load(this.#shared, SERIAL);
    if (serial > 0) evaluate(this.#db, "msg_wake(?)", serial);
  }

  async close() {
    this.#isClosed = true;
    this.#thread.ref();
    this.#port.postMessage("close");
    await this.#exited;
    this.#receivePending();
  }

  /** @param {{rows: any[], at: number, error?: Failure}} message */
  #receive({ rows, at, error }) {
    const call = this.#calls.shift();
    this.#updateRef();
    if (error) return call?.reject(errorOf(error));
    for (const row of rows) {
      for (const name in row) if (row[name] instanceof Uint8Array) row[name] = Buffer.from(row[name]);
    }
    return call?.resolve(rows, Math.max(0, Date.now() - at));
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
 * Returns a function that runs statements in the connection's pool of threads. Starting a thread costs more
 * than a statement does.
 * @param {Connection} db
 * @returns {Background["query"]}
 */
function poolOf(db) {
  const description = describe(db);
  const key = JSON.stringify(description);
  const last = pools.get(db);
  /** @type {Pool} */
  const pool = last?.key === key ? last : { key, busy: 0, idle: new Map(), waiting: [] };
  pools.set(db, pool);
  return async (sql, ...parameters) => {
    if (pool.busy < POOL_THREADS) pool.busy++;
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
  };
}

exports.Background = Background;
exports.errorOf = errorOf;
exports.finishBackgroundCalls = finishBackgroundCalls;
exports.poolOf = poolOf;
exports.settingsOf = settingsOf;
exports.BUSY = BUSY;
exports.IDLE = IDLE;
exports.LEFT = LEFT;
exports.PHASE = PHASE;
exports.SERIAL = SERIAL;
exports.TAKEN = TAKEN;
exports.UNSENT = UNSENT;
