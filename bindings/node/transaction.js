// The transaction in which a handler writes and its job is acknowledged, or in which a step is recorded.
"use strict";
const { evaluate, inTransaction, query } = require("./connection.js");
const { adapterOf } = require("./drivers/index.js");
const { recordIterators } = require("./drivers/iterators.js");
const { isPromise } = require("./handler.js");
/** @typedef {import("./attempt.js").Attempt} Attempt */

// The drivers have no rollback hook. A temporary row tells whether a handler's transaction committed.
const CREATE_MARKER = "CREATE TEMP TABLE IF NOT EXISTS _msg_marker(k PRIMARY KEY, n) WITHOUT ROWID";
const ENDED = "The handler ended the worker's transaction. Leave the commit to the worker.";
let markers = 0;

class Transaction {
  /** @type {Transaction | undefined} The transaction whose handler is running, if there is one. */
  static inHandler;
  #db;
  #attempt;
  #marker = 0;
  /** The value of total_changes() for as long as the handler has written nothing. */
  #changes = 0;

  /**
   * Begins the transaction. If this throws, the attempt has not changed.
   * @param {import("./index.js").Connection} db
   * @param {Attempt} attempt
   */
  constructor(db, attempt) {
    this.#db = db;
    this.#attempt = attempt;
    adapterOf(db).observeIterators?.();
    query(db, CREATE_MARKER);
    query(db, "BEGIN IMMEDIATE");
  }

  /**
   * Runs the synchronous parts of the attempt, and commits. Returns false after a rollback.
   * @param {object} worker
   * @param {boolean} worker.defers A job that writes nothing is acknowledged later, together with others.
   * @param {() => unknown} worker.commitDone Commits the transaction if it has acknowledged the job.
   */
  run({ defers, commitDone }) {
    const attempt = this.#attempt;
    try {
      if (!attempt.isObsolete()) {
        attempt.checkIfOld();
        this.#runInSavepoint(defers);
      }
      this.#commit(attempt.outcome === "done" ? commitDone : undefined);
      return true;
    } catch (error) {
      this.#rollBack();
      if (attempt.outcome !== "failed") attempt.failAfterSteps(error);
      return false;
    }
  }

  /** Undoes the running handler's writes, as the process exits. */
  abandon() {
    this.#rollBack();
  }

  /**
   * Throws unless a step of the running handler can commit this transaction.
   * @param {string} name
   */
  checkStep(name) {
    if (!inTransaction(this.#db)) throw new Error(ENDED);
    if (this.#totalChanges() === this.#changes) return;
    throw new Error(
      `The handler has uncommitted writes before step '${name}', which a retry would repeat. ` +
        "Move them into a step, or after the last one.",
    );
  }

  /**
   * Runs `action`, whose writes are the extension's own and do not keep a step from starting.
   * @template T
   * @param {() => T} action
   */
  ignoreWrites(action) {
    const before = this.#totalChanges();
    try {
      return action();
    } finally {
      this.#changes += this.#totalChanges() - before;
    }
  }

  /**
   * Commits the writes of a step's function and of `record`, or rolls back both. Returns what `record` returns.
   * @param {() => unknown} action
   * @param {(value: unknown) => unknown} record Receives what `action` has returned.
   */
  commitStep(action, record) {
    const outer = Transaction.inHandler;
    /** @type {Iterator<unknown>[]} */
    const iterators = [];
    /** @type {unknown} */
    let value;
    try {
      if (outer !== this) this.#setSavepoint();
      Transaction.inHandler = this;
      recordIterators(this.#db, iterators, () => (value = action()));
      const result = this.#releaseSavepoint(() => record(value));
      this.#commit();
      return result;
    } catch (error) {
      this.#rollBack();
      throw error;
    } finally {
      Transaction.inHandler = outer;
      if (!isPromise(value)) for (const iterator of iterators) iterator.return?.();
    }
  }

  /** Begins again after a step. Even if the file is locked, the handler's further writes can be undone. */
  resume() {
    try {
      this.#despiteIterators(() => query(this.#db, "BEGIN IMMEDIATE"));
    } finally {
      if (!inTransaction(this.#db)) this.#despiteIterators(() => query(this.#db, "BEGIN"));
      this.#setSavepoint();
    }
  }

  /**
   * A failure undoes the handler's writes. This throws if the whole transaction is lost.
   * @param {boolean} defers
   */
  #runInSavepoint(defers) {
    const [db, attempt] = [this.#db, this.#attempt];
    /** @type {Iterator<unknown>[]} */
    const iterators = [];
    this.#setSavepoint();
    try {
      const hasWritten = defers ? this.#watchWrites() : () => true;
      Transaction.inHandler = this;
      recordIterators(db, iterators, () => attempt.runSync(this));
      this.#releaseSavepoint(() => {
        if (attempt.phase === "returned" && (attempt.isCompleting || hasWritten())) attempt.acknowledge();
      });
    } catch (error) {
      attempt.failAfterSteps(error);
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

  #setSavepoint() {
    this.#marker = ++markers;
    this.#despiteIterators(() => {
      query(this.#db, "REPLACE INTO temp._msg_marker VALUES (0, ?)", this.#marker);
      this.#changes = this.#totalChanges();
      query(this.#db, "SAVEPOINT msg_job");
    });
  }

  /**
   * Adds the worker's own write to those of the handler. It throws if the handler's were rolled back.
   * @template T
   * @param {() => T} write
   */
  #releaseSavepoint(write) {
    const db = this.#db;
    if (!inTransaction(db)) throw new Error(ENDED);
    return this.#despiteIterators(() => {
      const result = write();
      try {
        query(db, "RELEASE msg_job");
      } catch (error) {
        if (!String(error).includes("no such savepoint")) throw error;
        // The handler has begun a new transaction. That is safe only if it committed ours.
        const [committed] = query(db, "SELECT 1 FROM temp._msg_marker WHERE n = ?", this.#marker);
        if (!committed) throw new Error(ENDED);
      }
      return result;
    });
  }

  /** @returns {number} */
  #totalChanges() {
    return evaluate(this.#db, "total_changes()");
  }

  /** Returns a function that tells whether the handler has written. total_changes() misses a change of a schema. */
  #watchWrites() {
    const db = this.#db;
    const names = query(db, "PRAGMA database_list").map(({ name }) => name.replaceAll('"', '""'));
    const readVersions = () => `${names.map((name) => query(db, `PRAGMA "${name}".schema_version`)[0].schema_version)}`;
    const versions = readVersions();
    return () => this.#totalChanges() !== this.#changes || readVersions() !== versions;
  }

  #rollBack() {
    this.#despiteIterators(() => inTransaction(this.#db) && query(this.#db, "ROLLBACK"));
  }

  /** @param {() => unknown} commit */
  #commit(commit = () => query(this.#db, "COMMIT")) {
    // The write lock has kept the extension's thread from renewing the leases. A check does it.
    if (this.#attempt.outcome !== "done") this.#attempt.checkIfOld();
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

exports.Transaction = Transaction;
