// A hub is the thread and the unnamed node that all of a process's listeners, or all its calls, share on one queue.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { Background, settingsOf } = require("./background.js");
const { isOutage, isTemporary, query, storeOf, targets, withoutWaiting } = require("./connection.js");
const { adapterOf } = require("./drivers/index.js");
const { COLUMNS } = require("./received.js");
/** @typedef {import("./index.js").Connection} Connection */

const WAIT_MS = 1000;
const LOCK_WAIT_MS = 100; // The hub repeats a short wait, so that it notices a close or an exit.
const RETRY_MS = { local: 5, server: 250 };
const KEY = "SELECT store_id || ' ' || msg_config('queue') AS key FROM msg_cursors WHERE is_current";
const AWAIT = `SELECT ${COLUMNS}, recipients, in_answer_to, call_error FROM msg_await(NULL, ?, 1000) LIMIT 1000`;
const SETTINGS = { sender_id: null, catch_up: false, offline: false, outbox: false, outbox_file: null, intake: null };

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const abortActions = new WeakMap();
/** @type {WeakMap<Connection, {serial: number, key: string}>} A key holds until the connection opens another node. */
const keys = new WeakMap();

/**
 * Calls `action` when `signal` aborts, and returns the function that prevents that. Hundreds of calls may
 * share a signal, and Node.js would warn if each added an event listener.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} action
 */
function onAbort(signal, action) {
  if (!signal) return () => {};
  const actions = abortActions.get(signal) ?? new Set();
  if (!abortActions.has(signal)) signal.addEventListener("abort", () => actions.forEach((each) => each()));
  abortActions.set(signal, actions.add(action));
  return () => void actions.delete(action);
}

function defaultTarget() {
  const target = process.env.MSG_TARGET ?? "";
  return target.startsWith("env:") ? (process.env[target.slice("env:".length)] ?? "") : target;
}

/**
 * Tells whether the first use of `db` would connect to MongoDB, which blocks in an outage.
 * @param {Connection} db
 */
function wouldConnect(db) {
  return serialOf(db) === null && defaultTarget().startsWith("mongodb");
}

/** @param {Connection} db */
function serialOf(db) {
  return query(db, "SELECT msg_node_serial() AS serial")[0].serial;
}

/**
 * Runs statements that need no file, although SQLite would wait for a locked one to read its schema.
 * @template T
 * @param {Connection} db
 * @param {() => T} action
 */
function atOnce(db, action) {
  return adapterOf(db).despiteIterators(() => withoutWaiting(db, action));
}

/**
 * Identifies the queue of `db`.
 * @param {Connection} db
 */
function keyOf(db) {
  const known = keys.get(db);
  if (known && known.serial === serialOf(db)) return known.key;
  if (wouldConnect(db)) return `${defaultTarget()} ${process.env.MSG_OPTIONS}`;
  const key = atOnce(db, () => {
    query(db, "SELECT msg_config('queue')"); // This creates msg_cursors in temp, where it needs no lock.
    return query(db, KEY)[0].key;
  });
  keys.set(db, { serial: serialOf(db), key });
  return key;
}

/**
 * Describes a connection that opens only the file of the queue, or none. This reads nothing that may be locked.
 * @param {Connection} db
 * @returns {import("./background.js").Description}
 */
function describe(db) {
  const server = { files: {}, pragmas: [], target: targets.get(db) || defaultTarget() };
  if (wouldConnect(db)) return { ...server, settings: SETTINGS, store: { isLocal: false } };
  const [store, settings] = [storeOf(db), { ...settingsOf(db), ...SETTINGS }];
  if (!store.isLocal) return { ...server, settings, store };
  return {
    files: store.filename ? { main: store.filename } : {},
    pragmas: [`busy_timeout = ${LOCK_WAIT_MS}`],
    skipsSync: true,
    target: "local",
    settings: { ...settings, busy_timeout_ms: LOCK_WAIT_MS },
    store,
  };
}

/**
 * @typedef {object} Client The listeners or the calls of a hub.
 * @property {() => Promise<void>} step Writes what is pending and receives once. It is repeated after an outage.
 * @property {() => boolean} isIdle The hub may close.
 * @property {(outage: NonNullable<Hub["outage"]>) => void} [onOutage]
 * @property {(error: unknown) => void} fail The hub has closed for this error.
 */

class Hub {
  background;
  isLocal;
  /** @type {{error: unknown, since: number} | undefined} The file is locked, or the server does not answer. */
  outage;
  #isWaiting = false;

  /** @param {Connection} db */
  constructor(db) {
    const description = atOnce(db, () => describe(db));
    this.isLocal = description.store.isLocal;
    this.background = new Background(db, description);
    this.background.keepAlive(false);
  }

  /**
   * Returns the client for the queue of `db`, and starts its hub if there is none.
   * @template {Client} T
   * @param {Connection} db
   * @param {Map<string, T>} clients
   * @param {new (hub: Hub) => T} Kind
   */
  static clientOf(db, clients, Kind) {
    const key = keyOf(db);
    let client = clients.get(key);
    if (!client) {
      const hub = new Hub(db);
      clients.set(key, (client = new Kind(hub)));
      hub.#run(client, clients);
    }
    return client;
  }

  /**
   * Returns the messages that have come for the node.
   * @param {boolean} mayWait
   */
  receive(mayWait) {
    this.#isWaiting = mayWait;
    return this.background.query(AWAIT, mayWait ? WAIT_MS : 0).finally(() => (this.#isWaiting = false));
  }

  /** Ends the wait of receive(), because the client has something to write. */
  wake() {
    if (this.#isWaiting) this.background.wake();
    this.#isWaiting = false;
  }

  /**
   * @param {Client} client
   * @param {Map<string, Client>} clients
   */
  async #run(client, clients) {
    let key;
    try {
      do {
        try {
          // A connection that had not opened its default store gives this key once it has.
          key ??= (await this.background.query(KEY))[0].key;
          if (!clients.has(key)) clients.set(key, client);
          await client.step();
          this.outage = undefined;
          // The callers that have got their answers can now make their next calls, which then share a commit.
          await nextTurn();
        } catch (error) {
          // A local file that was deleted or replaced stays away.
          if (!isTemporary(error) || (this.isLocal && isOutage(error))) throw error;
          this.outage = { error, since: this.outage?.since ?? performance.now() };
          client.onOutage?.(this.outage);
          await sleep(this.isLocal ? RETRY_MS.local : RETRY_MS.server, undefined, { ref: false });
        }
      } while (!client.isIdle());
    } catch (error) {
      client.fail(error);
    }
    for (const [each, other] of clients) if (other === client) clients.delete(each);
    this.background.close();
  }
}

exports.Hub = Hub;
exports.onAbort = onAbort;
