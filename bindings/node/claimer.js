// When a worker claims, how many jobs, and when it leaves the write lock to other connections.
"use strict";
const { Attempt, nowMs } = require("./attempt.js");
const { inTransaction, query } = require("./connection.js");

const BEGIN_TRIES = 4;
const CLAIM = `SELECT id, token, topic, value, sender, attempts, "key", "group", map, was_lost
  FROM msg_claim(?, ?, ?, ?) WHERE isolate = ? AND prefetch = ? AND renew = 1`;

class Claimer {
  /** @type {Attempt[]} The jobs that are claimed and not started, in order. */
  waiting = [];
  /** @type {Set<Attempt>} All jobs that are claimed and not settled. */
  attempts = new Set();
  #context;
  background;
  #options;
  /** The next claim asks for at most this many jobs. */
  #limit = Infinity;
  #beginTries = 0;
  /** @type {number | undefined} The worker has had a backlog since this time. */
  #busySince;

  /**
   * @param {import("./attempt.js").Context} context
   * @param {import("./background.js").Background | undefined} background Runs the claims, which may wait.
   * @param {{topic: string, batch: number, concurrency: number, isLocal: boolean}} options
   */
  constructor(context, background, options) {
    this.#context = context;
    this.background = background;
    this.#options = options;
  }

  /**
   * Claims one batch, or one job for each of `room` concurrent handlers.
   * @param {number} room
   * @param {number} waitMs
   */
  async claim(room, waitMs) {
    const { db, leaseMs } = this.#context;
    const { topic, batch, concurrency } = this.#options;
    const count = Math.min(room * batch, this.#limit);
    // Only an empty claim shows that the backlog has ended.
    const limitMs = this.#busySince === undefined ? waitMs : 0;
    const parameters = [topic, count, leaseMs, limitMs, +(batch * concurrency > 1), 0];
    this.#add(await (this.background?.query(CLAIM, ...parameters) ?? query(db, CLAIM, ...parameters)), count);
  }

  /**
   * Commits the acknowledgements of a worker that goes on. On the local store, the same
   * transaction claims its next jobs.
   */
  commit() {
    const { db, leaseMs } = this.#context;
    const { topic, batch, concurrency, isLocal } = this.#options;
    const count = Math.min(batch, this.#limit);
    /** @type {any[] | undefined} */
    let rows;
    try {
      if (isLocal && concurrency === 1) rows = query(db, CLAIM, topic, count, leaseMs, 0, +(batch > 1), 1);
    } catch (error) {
      // The loop meets the error again. It is the job's only if it has ended the transaction.
      if (!inTransaction(db)) throw error;
    }
    query(db, "COMMIT");
    if (rows) this.#add(rows, count);
  }

  /** Notes that a slow handler has left the write lock free, which is as good as a pause. */
  noteFreeLock() {
    if (this.#busySince !== undefined && this.#options.concurrency === 1) this.#busySince = nowMs();
  }

  /**
   * Returns how long the worker should pause now, so that other connections can write.
   * @returns {number}
   */
  pauseMs() {
    if (this.#busySince === undefined) return 0;
    return query(this.#context.db, "SELECT msg_yield_ms(?) AS ms", Math.floor(nowMs() - this.#busySince))[0].ms;
  }

  /** Tells whether a batch gives back the write lock, because it came during a pause that it could fill. */
  givesLockBack() {
    if (++this.#beginTries < BEGIN_TRIES && this.pauseMs() > 0) return true;
    this.#beginTries = 0;
    return false;
  }

  /**
   * @param {any[]} rows
   * @param {number} count How many jobs the claim asked for.
   */
  #add(rows, count) {
    const { batch, isLocal } = this.#options;
    if (rows.length === 0) {
      this.#busySince = undefined;
      return;
    }
    if (isLocal || batch > 1) this.#busySince ??= nowMs();
    // A claim that isolates a job has to give back the others, so the next one asks for few.
    this.#limit = Math.max(2 * rows.length, rows.length < count ? 0 : this.#limit);
    for (const row of rows) {
      const attempt = new Attempt(this.#context, row);
      this.attempts.add(attempt);
      this.waiting.push(attempt);
    }
  }
}

module.exports = { Claimer };
