// When a worker claims, how many jobs, and when it leaves the write lock to other connections.
"use strict";
const { Attempt } = require("./attempt.js");
const { CLAIM, keyOf, nowMs } = require("./claims.js");
const { query } = require("./connection.js");

const BEGIN_TRIES = 4;

class Claimer {
  /** @type {Attempt[]} The jobs that are claimed and not started, in order. */
  waiting = [];
  /** @type {Map<string, Attempt>} All jobs that are claimed and not settled. */
  attempts = new Map();
  #context;
  #claims;
  #options;
  #count;
  #beginTries = 0;
  /** @type {number | undefined} The worker has had a backlog since this time. */
  #busySince;

  /**
   * @param {import("./attempt.js").Context} context
   * @param {import("./claims.js").Claims | import("./background.js").BackgroundClaims} claims
   * @param {{topic: string, batch: number, concurrency: number, isLocal: boolean}} options
   */
  constructor(context, claims, options) {
    this.#context = context;
    this.#claims = claims;
    this.#options = options;
    this.#count = options.batch;
  }

  /**
   * Claims one batch, or one job for each of `room` concurrent handlers.
   * @param {number} room
   * @param {number} waitMs
   */
  async claim(room, waitMs) {
    const { topic, batch } = this.#options;
    // Only an empty claim shows that the backlog has ended.
    const limitMs = this.#busySince === undefined ? waitMs : 0;
    this.#add(await this.#claims.claim(topic, room * this.#count, limitMs, batch > 1));
  }

  /**
   * Commits the acknowledgements of a worker that goes on. On the local store, the same
   * transaction claims its next jobs.
   */
  commit() {
    const { db, leaseMs } = this.#context;
    const { topic, batch, concurrency, isLocal } = this.#options;
    /** @type {any[] | undefined} */
    let rows;
    try {
      if (isLocal && concurrency === 1) rows = query(db, CLAIM, topic, this.#count, leaseMs, 0, +(batch > 1), 1);
    } catch (error) {
      // The loop meets the error again. It is the job's only if it has ended the transaction.
      if (!db.inTransaction) throw error;
    }
    query(db, "COMMIT");
    if (rows?.length) this.#claims.hold(rows.map(({ id, token }) => ({ id, token })));
    if (rows) this.#add(rows);
  }

  /** @param {Attempt} attempt A job that is settled. */
  forget({ job }) {
    this.attempts.delete(keyOf(job));
    this.#context.report(job, { settled: true });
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

  /** @param {any[]} rows */
  #add(rows) {
    const { batch, isLocal } = this.#options;
    if (rows.length === 0) {
      this.#busySince = undefined;
      return;
    }
    if (isLocal || batch > 1) this.#busySince ??= nowMs();
    // A claim that isolates a job has to give back the others, so the next one asks for few.
    this.#count = Math.min(batch, 2 * rows.length);
    for (const row of rows) {
      const attempt = new Attempt(this.#context, row);
      this.attempts.set(keyOf(row), attempt);
      this.waiting.push(attempt);
    }
  }
}

module.exports = { Claimer };
