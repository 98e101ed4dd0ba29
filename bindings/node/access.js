// How a worker waits for its connection, the write lock and the server without blocking the event loop.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { acknowledge } = require("./acknowledge.js");
const { nowMs } = require("./attempt.js");
const { Background } = require("./background.js");
const { filesOf, isFree, isOpen, isTemporary, query, stateOf, storeOf, withoutWaiting } = require("./connection.js");
const { Transaction } = require("./transaction.js");

const POLL_MS = 20;
const RETRY_MS = 500;
const BLOCKED_WARNING_MS = 30_000;
const LOCK_LIMIT_MS = 30_000;
const RECENT_ANSWER_MS = 100;

/** Returns a function that runs actions one after another, with a turn of the event loop between them. */
function inTurns() {
  /** @type {Promise<unknown>} */
  let last = Promise.resolve();
  /** @type {<T>(action: () => Promise<T>) => Promise<T>} */
  return (action) => {
    const result = last.then(action);
    last = result.then(() => nextTurn(), () => nextTurn());
    return result;
  };
}

class Access {
  db;
  isLocal;
  /** @type {Background | undefined} The second connection, if the store allows one. */
  background;
  /** The server has answered a call that began at this time. */
  answeredAt = -Infinity;
  /** The second connection has the main file too, and so sees its outbox. */
  #sharesFile;
  #worker;
  #inTurn = inTurns();
  #gaveUpAt = -Infinity;

  /**
   * @param {import("./index.js").Connection} db
   * @param {{onError: (error: unknown) => void, isStopping: () => boolean}} worker
   */
  constructor(db, worker) {
    const files = filesOf(db);
    const { refusal, isLocal } = storeOf(db, files);
    this.db = db;
    this.isLocal = isLocal;
    this.background = refusal ? undefined : new Background(db);
    this.#sharesFile = files[0].filename !== undefined;
    this.#worker = worker;
  }

  /**
   * Runs a statement on the second connection, or else when the application leaves its own free.
   * @param {string} sql
   * @param {unknown[]} parameters
   */
  query(sql, ...parameters) {
    return this.background?.query(sql, ...parameters) ?? this.whenFree(() => query(this.db, sql, ...parameters));
  }

  /**
   * Does what query() does, for the transaction that acknowledges finished jobs.
   * @param {import("./acknowledge.js").Acknowledgement} message
   * @param {import("./background.js").OnRows} onRows
   */
  acknowledge(message, onRows) {
    return this.background?.call(message, onRows) ?? this.whenFree(() => onRows(acknowledge(this.db, message), 0));
  }

  /**
   * Does what query() does, for a statement that must see what the application's connection has committed.
   * @param {string} sql
   * @param {unknown[]} parameters
   */
  async read(sql, ...parameters) {
    if (this.background && this.#sharesFile) return this.background.query(sql, ...parameters);
    await this.#ping(nowMs());
    return query(this.db, sql, ...parameters);
  }

  /**
   * Polls until `condition` holds, and then calls `action` at once.
   * @template T
   * @param {() => boolean} condition
   * @param {() => T} [action]
   */
  async when(condition, action) {
    let warnsAt = nowMs() + BLOCKED_WARNING_MS;
    for (let pauseMs = 1; isOpen(this.db) && !condition(); pauseMs = Math.min(2 * pauseMs, POLL_MS)) {
      if (nowMs() >= warnsAt) {
        warnsAt = Infinity;
        this.#worker.onError(new Error("The worker waits for a transaction or an iterator on its connection."));
      }
      await sleep(pauseMs);
    }
    return /** @type {Awaited<T>} */ (action?.());
  }

  /**
   * Calls `action` when the application has no transaction or iterator open on the connection.
   * @template T
   * @param {() => T} action
   * @param {() => boolean} [isCancelled] The wait then ends without the action.
   */
  whenFree(action, isCancelled = () => false) {
    return this.when(
      () => isCancelled() || isFree(this.db),
      () => /** @type {T} */ (isCancelled() ? undefined : action()),
    );
  }

  /**
   * Waits for the end of the transaction or iterator that is open now, and returns false if `limitMs` passes first.
   * An ORM under load begins its next transaction at once, so a commit counts too.
   */
  async untilTransactionEnds(limitMs = Infinity) {
    const { db } = this;
    if (!isOpen(db) || isFree(db)) return true;
    const [first, endsAt] = [stateOf(db), nowMs() + limitMs];
    const hasEnded = () => {
      const now = stateOf(db);
      return isFree(db) || (now.data_version !== first.data_version && now.open_statements === 0);
    };
    return this.when(() => hasEnded() || nowMs() >= endsAt, () => !isOpen(db) || hasEnded());
  }

  /**
   * Waits for the transactions that a handler may have left open, and returns false if one does not end. A lock of
   * another connection is more often somebody else's, so it gets more time.
   */
  async untilWritable() {
    const { db } = this;
    if (!isOpen(db)) return true;
    const [{ timeout }] = query(db, "PRAGMA busy_timeout");
    if (!(await this.untilTransactionEnds(timeout))) return false;
    const endsAt = nowMs() + Math.max(timeout, LOCK_LIMIT_MS);
    for (let pauseMs = 1; this.#isLockedByAnother(); pauseMs = Math.min(2 * pauseMs, POLL_MS)) {
      if (nowMs() >= endsAt) return false;
      await sleep(pauseMs);
    }
    return true;
  }

  #isLockedByAnother() {
    const { db } = this;
    try {
      if (isFree(db) && !this.#worker.isStopping()) withoutWaiting(db, () => db.exec("BEGIN IMMEDIATE; ROLLBACK"));
      return false;
    } catch (error) {
      return isTemporary(error);
    }
  }

  /**
   * Repeats `action` while the file is locked or the server is unreachable. Returns undefined if it
   * gives up because the worker is stopping.
   * @template T
   * @param {() => T | Promise<T>} action
   * @param {boolean} [isOptional] A stop skips an optional action.
   */
  async persist(action, isOptional = false) {
    const { onError, isStopping } = this.#worker;
    // The calls that have queued behind a failed one would each wait for as long.
    while (!(isOptional && isStopping()) && nowMs() >= this.#gaveUpAt + RETRY_MS) {
      try {
        return await action();
      } catch (error) {
        if (!isTemporary(error)) throw error;
        onError(error);
        if (!isStopping()) await sleep(RETRY_MS);
        else if (!isOptional) this.#gaveUpAt = nowMs();
      }
    }
    return undefined;
  }

  /**
   * Begins a transaction once the server answers and the write lock is free. `action` must end it.
   * @template T
   * @param {import("./attempt.js").Attempt} attempt
   * @param {(transaction: Transaction) => T} action
   */
  transaction(attempt, action) {
    const isUnstarted = attempt.phase === "claimed";
    const since = isUnstarted ? -Infinity : nowMs();
    const isCancelled = () => isUnstarted && this.#worker.isStopping();
    const run = async () => {
      for (let waitedMs = 0, pauseMs = 1; ; waitedMs += pauseMs, pauseMs = Math.min(2 * pauseMs, POLL_MS)) {
        await this.#ping(since);
        try {
          const begin = () => withoutWaiting(this.db, () => new Transaction(this.db, attempt));
          return await this.whenFree(() => action(begin()), isCancelled);
        } catch (error) {
          if (!isTemporary(error) || waitedMs >= query(this.db, "PRAGMA busy_timeout")[0].timeout) throw error;
        }
        await sleep(pauseMs);
      }
    };
    return this.#inTurn(() => this.persist(run, isUnstarted));
  }

  /**
   * Fails unless the server answers. Calls that wait together share one answer.
   * @param {number} since An answer from before this time does not count.
   */
  async #ping(since) {
    const startedAt = nowMs();
    if (this.isLocal || this.answeredAt >= Math.max(since, startedAt - RECENT_ANSWER_MS)) return;
    await this.query("SELECT msg_ping()");
    this.answeredAt = startedAt;
  }
}

exports.Access = Access;
exports.inTurns = inTurns;
exports.POLL_MS = POLL_MS;
