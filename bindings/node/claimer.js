// When a worker claims, how many jobs, and when it leaves the write lock to other connections.
"use strict";
const { Attempt, nowMs } = require("./attempt.js");
const { inTransaction, query } = require("./connection.js");
const { COLUMNS } = require("./received.js");

const BEGIN_TRIES = 4;
const CLAIM = `SELECT ${COLUMNS}, token, attempts, "key", "group", runs_alone, event_id, event_topic, call_timeout_ms,
  delete_at FROM msg_claim(?, ?, ?, ?) WHERE isolate = ? AND prefetch = ? AND renew = 1 AND release_on_hang = ?`;

class Claimer {
  /** @type {Attempt[]} The jobs that are claimed and not started, in order. */
  waiting = [];
  /** @type {Set<Attempt>} All jobs that are claimed and not settled. */
  attempts = new Set();
  #context;
  #plan;
  /** The next claim asks for at most this many jobs. */
  #limit = Infinity;
  #beginTries = 0;
  /** @type {number | undefined} The worker has had a backlog since this time. */
  #busySince;

  /**
   * @param {import("./attempt.js").Context} context
   * @param {import("./run.js").Plan} plan
   */
  constructor(context, plan) {
    this.#context = context;
    this.#plan = plan;
  }

  /**
   * Claims one batch, or one job for each of `room` concurrent handlers. Returns how many jobs it has got.
   * @param {number} room
   * @param {number} waitMs
   */
  async claim(room, waitMs) {
    const { db, access } = this.#context;
    // Only an empty claim shows that the backlog has ended.
    const { sql, parameters, add } = this.#statement(room, this.#busySince === undefined ? waitMs : 0, false);
    if (!access.background) return add(query(db, sql, ...parameters));
    const startedAt = nowMs();
    const { length } = await access.background.call({ sql, parameters, yields: true }, add);
    if (length > 0) access.answeredAt = Math.max(access.answeredAt, startedAt);
    return length;
  }

  /**
   * Plans the claim that replaces this many jobs in the transaction that acknowledges them.
   * Only a local store has such a transaction.
   * @param {number} count
   */
  prefetch(count) {
    const { access, isStopping } = this.#context;
    const busyMs = this.#busyMs();
    if (!access.isLocal || busyMs === undefined || isStopping() || this.waiting.length > 0) return { add() {} };
    const { add, ...claim } = this.#statement(count, 0, true);
    return { claim, busyMs, add };
  }

  /** Commits acknowledgements on the application's connection, with the next claim of a worker that has one slot. */
  commit() {
    const { db } = this.#context;
    const { claim, add } = this.prefetch(1);
    /** @type {any[] | undefined} */
    let rows;
    try {
      if (claim && this.#plan.concurrency === 1) rows = query(db, claim.sql, ...claim.parameters);
    } catch (error) {
      // The loop meets the error again. It is the job's only if it has ended the transaction.
      if (!inTransaction(db)) throw error;
    }
    query(db, "COMMIT");
    if (rows) add(rows);
  }

  /** Notes that a slow handler has left the write lock free, which is as good as a pause. */
  noteFreeLock() {
    if (this.#busySince !== undefined && this.#plan.concurrency === 1) this.#busySince = nowMs();
  }

  /**
   * Returns how long the worker should pause now, so that other connections can write.
   * @returns {number}
   */
  pauseMs() {
    const busyMs = this.#busyMs();
    return busyMs === undefined ? 0 : query(this.#context.db, "SELECT msg_yield_ms(?) AS ms", busyMs)[0].ms;
  }

  /** Tells whether a batch gives back the write lock, because it came during a pause that it could fill. */
  givesLockBack() {
    if (++this.#beginTries < BEGIN_TRIES && this.pauseMs() > 0) return true;
    this.#beginTries = 0;
    return false;
  }

  #busyMs() {
    return this.#busySince === undefined ? undefined : Math.floor(nowMs() - this.#busySince);
  }

  /**
   * Returns a claim, and the function that takes its rows.
   * @param {number} room
   * @param {number} waitMs
   * @param {boolean} isPrefetch
   */
  #statement(room, waitMs, isPrefetch) {
    const { pattern, onlyTopics = [], batch, concurrency, hasTimeouts } = this.#plan;
    const count = Math.min(room * batch, this.#limit);
    // A crash costs the whole of a batch an attempt. Concurrent jobs share that risk however they were claimed.
    const isolate = concurrency > 1 ? this.#plan.isolate : +(batch > 1);
    return {
      sql: onlyTopics.length > 0 ? `${CLAIM} AND topic IN (${onlyTopics.map(() => "?")})` : CLAIM,
      parameters: [pattern, count, this.#context.leaseMs, waitMs, isolate, +isPrefetch, +hasTimeouts, ...onlyTopics],
      add: (/** @type {any[]} */ rows, ageMs = 0) => this.#add(rows, count, ageMs),
    };
  }

  /**
   * @param {any[]} rows
   * @param {number} count How many jobs the claim asked for.
   * @param {number} ageMs How long ago that was.
   */
  #add(rows, count, ageMs) {
    if (rows.length === 0) {
      this.#busySince = undefined;
      return 0;
    }
    if (this.#context.access.isLocal || this.#plan.batch > 1) this.#busySince ??= nowMs();
    // A claim that isolates a job has to give back the others, so the next one asks for few.
    this.#limit = Math.max(2 * rows.length, rows.length < count ? 0 : this.#limit);
    for (const row of rows) {
      const attempt = new Attempt(this.#context, this.#plan.handlerOf(row.topic), row, ageMs);
      this.attempts.add(attempt);
      this.waiting.push(attempt);
    }
    return rows.length;
  }
}

exports.Claimer = Claimer;
