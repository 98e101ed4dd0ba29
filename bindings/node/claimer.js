// When a worker claims, and when it leaves the write lock to other connections.
"use strict";
const { Attempt, nowMs } = require("./attempt.js");
const { inTransaction, query } = require("./connection.js");
const { COLUMNS } = require("./received.js");

const MAX_JOBS = 1000;
const CLAIM = `SELECT ${COLUMNS}, token, attempts, "key", "group", runs_alone, settles_alone, event_id, event_topic,
  call_timeout_ms, delete_at FROM msg_claim(?, ?, ?, ?)
  WHERE slots = ? AND prefetch = ? AND renew = 1 AND release_on_hang = ?`;

class Claimer {
  /** @type {Attempt[]} The jobs that are claimed and not started, in order. */
  waiting = [];
  /** @type {Attempt[]} These jobs were finished or skipped, and are settled together before the next claim. */
  deferred = [];
  /** A transaction that acknowledges jobs is claiming others. */
  isPrefetching = false;
  /** @type {Set<Attempt>} All jobs that are claimed and not settled. */
  attempts = new Set();
  #context;
  #plan;
  #slotsAfter;
  /** @type {number | undefined} The worker has had a backlog on the local store since this time. */
  #busySince;

  /**
   * @param {import("./attempt.js").Context} context
   * @param {import("./run.js").Plan} plan
   * @param {(attempts: Attempt[]) => number} slotsAfter Counts the slots to claim for, once these jobs are settled.
   */
  constructor(context, plan, slotsAfter) {
    this.#context = context;
    this.#plan = plan;
    this.#slotsAfter = slotsAfter;
  }

  /**
   * Tells whether the job's acknowledgement should wait for those of the other jobs of its claim.
   * @param {Attempt} attempt
   */
  defers(attempt) {
    if (attempt.settlesAlone || (attempt.isCall && !this.#context.access.background)) return false;
    return this.waiting.length > 0 ? !this.waiting[0].runsAlone : this.deferred.length > 0;
  }

  /**
   * Claims for `room` free slots, and returns how many jobs it has got. The extension chooses that number.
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
   * Plans the claim that replaces these jobs in the transaction that acknowledges them.
   * Only a local store has such a transaction.
   * @param {Attempt[]} attempts
   */
  prefetch(attempts) {
    const busyMs = this.#busyMs();
    const hasJobs = this.waiting.length > 0 || this.deferred.length > 0;
    const room = busyMs === undefined || this.#context.isStopping() || hasJobs ? 0 : this.#slotsAfter(attempts);
    if (room === 0) return { add() {} };
    const { add, ...claim } = this.#statement(room, 0, true);
    return { claim, busyMs, add };
  }

  /**
   * Commits an acknowledgement on the application's connection, with the next claim of a worker that has one slot.
   * @param {Attempt} attempt
   */
  commit(attempt) {
    const { db } = this.#context;
    const { claim, add } = this.prefetch([attempt]);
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
    const { pattern, onlyTopics = [], batch, hasTimeouts } = this.#plan;
    const most = Math.min(room * batch, MAX_JOBS);
    return {
      sql: onlyTopics.length > 0 ? `${CLAIM} AND topic IN (${onlyTopics.map(() => "?")})` : CLAIM,
      parameters: [pattern, most, this.#context.leaseMs, waitMs, room, +isPrefetch, +hasTimeouts, ...onlyTopics],
      add: (/** @type {any[]} */ rows, ageMs = 0) => this.#add(rows, ageMs),
    };
  }

  /**
   * @param {any[]} rows
   * @param {number} ageMs How long ago they were claimed.
   */
  #add(rows, ageMs) {
    if (rows.length === 0) {
      this.#busySince = undefined;
      return 0;
    }
    if (this.#context.access.isLocal) this.#busySince ??= nowMs();
    for (const row of rows) {
      const attempt = new Attempt(this.#context, this.#plan.handlerOf(row.topic), row, ageMs);
      this.attempts.add(attempt);
      this.waiting.push(attempt);
    }
    return rows.length;
  }
}

exports.Claimer = Claimer;
exports.MAX_JOBS = MAX_JOBS;
