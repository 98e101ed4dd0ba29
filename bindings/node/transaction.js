// The transaction in which handlers write and their jobs are acknowledged.
"use strict";
const { nowMs } = require("./attempt.js");
const { inTransaction, query } = require("./connection.js");
const { adapterOf } = require("./drivers/index.js");
const { recordIterators } = require("./drivers/observe.js");
/** @typedef {import("./attempt.js").Attempt} Attempt */
/** @typedef {import("./claimer.js").Claimer} Claimer */

// The drivers have no rollback hook. A temporary row tells whether a handler's transaction committed.
const CREATE_MARKER = "CREATE TEMP TABLE IF NOT EXISTS _msg_marker(k PRIMARY KEY, n) WITHOUT ROWID";
const BATCH_MS = 3; // A transaction starts no further handler after this time.
let markers = 0;

class Transaction {
  /** @type {Transaction | undefined} The transaction whose handler is running, if there is one. */
  static inHandler;
  #db;
  #attempts;

  /**
   * Begins the transaction. If this throws, no attempt has changed.
   * @param {import("./index.js").Connection} db
   * @param {Attempt[]} attempts
   */
  constructor(db, attempts) {
    this.#db = db;
    this.#attempts = attempts;
    query(db, CREATE_MARKER);
    query(db, "BEGIN IMMEDIATE");
  }

  /**
   * Runs the synchronous steps of each attempt that there is time for, and commits. Returns false
   * after a rollback.
   * @param {{isBatch: boolean, isStopped: () => boolean, claimer: Claimer, commit: () => unknown}} worker
   */
  run({ isBatch, isStopped, claimer, commit }) {
    const endsAt = nowMs() + BATCH_MS;
    try {
      const starting = this.#attempts.length > 1 && claimer.givesLockBack() ? [] : this.#attempts;
      for (const attempt of starting) {
        if (attempt.state === "claimed" && isStopped()) break;
        attempt.checkIfOld();
        this.#runInSavepoint(attempt, isBatch);
        if (isBatch && (nowMs() >= endsAt || claimer.pauseMs() > 0)) break;
      }
      this.#commit(commit);
      return true;
    } catch (error) {
      this.#despiteIterators(() => inTransaction(this.#db) && query(this.#db, "ROLLBACK"));
      // A refused commit does not name the job at fault, so each job of a batch has to run alone.
      for (const attempt of this.#attempts.filter(({ state }) => state !== "failed")) {
        if (this.#attempts.length > 1) attempt.reset();
        else attempt.fail(error);
      }
      return false;
    }
  }

  /** Undoes the running handler's writes and commits the jobs before it, as the process exits. */
  abandon() {
    try {
      this.#despiteIterators(() => query(this.#db, "ROLLBACK TO msg_job"));
      this.#commit();
    } catch {
      this.#despiteIterators(() => inTransaction(this.#db) && query(this.#db, "ROLLBACK"));
      for (const attempt of this.#attempts) if (attempt.state === "acknowledged") attempt.reset();
    }
  }

  /**
   * A failure undoes only this attempt. It throws if the whole transaction is lost.
   * @param {Attempt} attempt
   * @param {boolean} isBatch
   */
  #runInSavepoint(attempt, isBatch) {
    const db = this.#db;
    const marker = ++markers;
    /** @type {Iterator<unknown>[]} */
    const iterators = [];
    if (!isBatch) query(db, "REPLACE INTO temp._msg_marker VALUES (0, ?)", marker);
    this.#despiteIterators(() => query(db, "SAVEPOINT msg_job"));
    try {
      Transaction.inHandler = this;
      recordIterators(db, iterators, () => attempt.runSync());
      if (isBatch && attempt.isAsync) {
        throw new TypeError("The handler of a batch returned a promise. Make it synchronous.");
      }
      const ended = "The handler ended the worker's transaction. Leave the commit to the worker.";
      if (!inTransaction(db)) throw new Error(ended);
      this.#despiteIterators(() => {
        if (!attempt.isAsync) attempt.acknowledge();
        try {
          query(db, "RELEASE msg_job");
        } catch (error) {
          if (!String(error).includes("no such savepoint")) throw error;
          // The handler has begun a new transaction. That is safe only if it committed ours.
          const [committed] = query(db, "SELECT 1 FROM temp._msg_marker WHERE n = ?", marker);
          if (!committed) throw new Error(ended);
        }
      });
    } catch (error) {
      attempt.fail(error);
      this.#despiteIterators(() => {
        query(db, "ROLLBACK TO msg_job");
        query(db, "RELEASE msg_job");
      });
    } finally {
      Transaction.inHandler = undefined;
      // An iterator that stayed open would keep the worker waiting. A promise may still need its own.
      for (const iterator of iterators) if (!attempt.isAsync) iterator.return?.();
    }
  }

  /** @param {() => unknown} commit */
  #commit(commit = () => query(this.#db, "COMMIT")) {
    // The write lock has kept the extension's thread from renewing the other leases. A check does it.
    this.#attempts.find(({ state }) => state !== "acknowledged")?.checkIfOld();
    this.#despiteIterators(commit);
  }

  /**
   * A driver may refuse to write while an iterator is open. If a handler has left one open, the
   * transaction must end all the same, because it holds the write lock.
   * @template T
   * @param {() => T} action
   */
  #despiteIterators(action) {
    return adapterOf(this.#db).despiteIterators(action);
  }
}

module.exports = { Transaction };
