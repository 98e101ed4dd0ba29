// Settling jobs outside of the application's connection: finished ones together, and failed ones singly.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { inTurns } = require("./access.js");
const { acknowledge, claimsOf } = require("./acknowledge.js");
const { nowMs } = require("./attempt.js");
const { evaluate, isFree, isOpen, isOutage, isTemporary, query, withoutWaiting } = require("./connection.js");
const { FILE_CODES, fileCodeOf } = require("./drivers/index.js");
const { Snooze } = require("./handler.js");
/** @typedef {import("./attempt.js").Attempt} Attempt */
/** @typedef {{attempt: Attempt, job: import("./acknowledge.js").Finished}} Finished */

const FULL_DISK_MS = 500;
const SLOW_MS = 30_000; // The server can end a transaction before a long timeout does.
const REMEMBER_MS = 300_000; // A timeout limits the groups for this long.
const RELEASE = "SELECT msg_release(?, NULL, NULL, 1)";

/**
 * Chooses the jobs that can share an acknowledgement.
 * @param {Attempt[]} attempts
 * @returns {Finished[]}
 */
function finishedOf(attempts) {
  return attempts.flatMap((attempt) => {
    const job = attempt.isFinished && attempt.toFinished();
    return job ? { attempt, job } : [];
  });
}

class Settler {
  #access;
  #claimer;
  #worker;
  #inTurn = inTurns();
  /** @type {{group: Finished[], sent: Promise<void>} | undefined} More jobs can join this group. */
  #next;
  #groupLimit = Infinity;
  #timeout = { tookMs: 0, at: 0 }; // The last group that timed out took so long, and ended then.

  /**
   * @param {import("./access.js").Access} access
   * @param {import("./claimer.js").Claimer} claimer
   * @param {{isStopped: () => boolean, onError: (error: unknown) => void}} worker
   */
  constructor(access, claimer, worker) {
    this.#worker = worker;
    this.#access = access;
    this.#claimer = claimer;
  }

  /**
   * Puts off the acknowledgement of a finished job while others of its claim have yet to finish, and returns whether
   * it has done so. If those take long, a thread acknowledges the job meanwhile.
   * @param {Attempt} attempt
   */
  defer(attempt) {
    const { db, background } = this.#access;
    const job = this.#claimer.defers(attempt) && attempt.toFinished();
    if (!job) return false;
    try {
      if (attempt.isCall) background?.noteFinishedCall(job);
      else if (!evaluate(db, `msg_claim_finish(?, ?, ${job.placeholder})`, job.id, job.token, job.result)) return false;
    } catch {
      return false; // The job's own acknowledgement finds out what is wrong with its result.
    }
    this.#claimer.deferred.push(attempt);
    return true;
  }

  /**
   * Acknowledges finished jobs, and returns whether that has worked for all. Each other job needs a transaction of
   * its own, which also finds out what is wrong.
   * @param {Attempt[]} attempts
   */
  async acknowledge(attempts) {
    const finished = finishedOf(attempts);
    if (finished.length === 0 || !isOpen(this.#access.db)) return false;
    if (!this.#next) {
      /** @type {Finished[]} */
      const group = [];
      const send = () => {
        this.#next = undefined;
        return this.#send(group);
      };
      this.#next = { group, sent: this.#inTurn(() => nextTurn().then(send)) };
    }
    this.#next.group.push(...finished);
    await this.#next.sent;
    return attempts.every(({ outcome }) => outcome === "done");
  }

  /** Acknowledges the finished jobs together and releases the unstarted ones, as the process exits. */
  settleAtExit() {
    const { db, isLocal } = this.#access;
    const { attempts } = this.#claimer;
    const finished = finishedOf([...attempts]);
    if (finished.length > 0 && isFree(db)) {
      acknowledge(db, { jobs: finished.map(({ job }) => job), isLocal });
      for (const { attempt } of finished) attempts.delete(attempt);
    }
    const unstarted = [...attempts].filter(({ phase }) => phase === "claimed");
    if (unstarted.length > 0) query(db, RELEASE, claimsOf(unstarted.map(({ job }) => job)));
    for (const attempt of unstarted) attempts.delete(attempt);
  }

  /**
   * Gives back a job that is not done, and returns whether that has worked.
   * @param {Attempt} attempt
   */
  async giveBack(attempt) {
    const access = this.#access;
    const settle = () => this.#withSpace(() => access.query(...attempt.settlement));
    /** @param {unknown} error */
    const failForInvalidDelay = (error) => {
      if (!(attempt.error instanceof Snooze && String(error).includes("msg: INVALID"))) throw error;
      attempt.fail(error);
      return settle();
    };
    await access.untilTransactionEnds();
    return Boolean(await this.#inTurn(() => access.persist(() => settle().catch(failForInvalidDelay))));
  }

  /**
   * Tells whether a postponed job has become a dead letter, because it would have been due only after its expiry.
   * @param {Attempt} attempt
   */
  async hasExpired({ job, expires }) {
    if (!expires) return false;
    const rows = this.#access.query("SELECT msg_attempt_state(?, ?) AS state", job.id, job.attempts);
    return rows.then(([{ state }]) => state === "dead", () => false);
  }

  /**
   * Returns jobs to their places for free, and tells whether that has worked.
   * @param {Attempt[]} attempts
   */
  async release(attempts) {
    const release = () => this.#access.query(RELEASE, claimsOf(attempts.map(({ job }) => job)));
    return Boolean(await this.#inTurn(() => this.#access.persist(() => this.#withSpace(release))));
  }

  /**
   * Repeats a settlement that has met a full disk, because a job that is not given back loses an attempt.
   * @param {() => Promise<any[]>} settle
   * @returns {Promise<any[]>}
   */
  #withSpace(settle) {
    const { isStopped, onError } = this.#worker;
    const mustWait = async () => !isStopped() && (await this.#access.query("SELECT msg_disk_full() AS full"))[0].full;
    return settle().catch(async (cause) => {
      if (isTemporary(cause) || !(await mustWait())) throw cause;
      onError(new Error("The disk is full, so the worker waits for space to give back its jobs.", { cause }));
      while (await mustWait()) await sleep(FULL_DISK_MS);
      return this.#withSpace(settle);
    });
  }

  /**
   * Tells whether the worker's own file is as full, damaged or read-only as `error` says.
   * @param {unknown} error
   */
  async isFaultOfFile(error) {
    const access = this.#access;
    const [sql, code] = ["SELECT msg_file_fault(?) AS found", fileCodeOf(error)];
    // The first two may concern only the application's connection. A search for damage reads the whole file.
    const rows = code === FILE_CODES.READONLY || code === FILE_CODES.FULL
      ? access.whenFree(() => withoutWaiting(access.db, () => query(access.db, sql, code)))
      : access.query(sql, code);
    return rows.then(([{ found }]) => found === 1, () => false);
  }

  /** @param {Finished[]} finished */
  async #send(finished) {
    /** @param {unknown} error */
    const skipUnlessTemporary = (error) => isTemporary(error) && Promise.reject(error);
    for (let start = 0, group = finished; start < finished.length; start += group.length) {
      const outcome = await this.#access.persist(() => {
        group = finished.slice(start, start + this.#groupLimit);
        return this.#sendGroup(group).catch(skipUnlessTemporary);
      });
      if (outcome === undefined) return;
      if (outcome === false && group.length > 1) for (const each of group) await this.#send([each]);
    }
  }

  /**
   * A group that times out may be too large for the link to the server, so the next ones are half its size.
   * The limit shrinks and grows like that of the outbox's deliveries (src/engine/outbox/backoff.c).
   * @param {Finished[]} group
   */
  async #sendGroup(group) {
    const { claim, busyMs, add } = this.#claimer.prefetch(group.map(({ attempt }) => attempt));
    const message = { jobs: group.map(({ job }) => job), claim, busyMs, isLocal: this.#access.isLocal };
    const began = nowMs();
    this.#claimer.isPrefetching = claim !== undefined;
    try {
      await this.#access.acknowledge(message, (rows, ageMs) => {
        for (const { attempt } of group) attempt.succeed();
        add(rows, ageMs);
      });
    } catch (error) {
      const tookMs = nowMs() - began;
      if (isOutage(error) && group.length > 1 && (await this.#isTimeout(tookMs))) {
        [this.#groupLimit, this.#timeout] = [Math.ceil(group.length / 2), { tookMs, at: began + tookMs }];
      }
      throw error;
    } finally {
      this.#claimer.isPrefetching = false;
    }
    if (nowMs() - this.#timeout.at >= REMEMBER_MS) this.#groupLimit = Infinity;
    else if (group.length === this.#groupLimit && nowMs() - began < this.#timeout.tookMs / 2) this.#groupLimit *= 2;
    return true;
  }

  /**
   * A call that fails sooner has met an outage, which says nothing about the size of its group.
   * @param {number} tookMs
   */
  async #isTimeout(tookMs) {
    const [{ ms }] = await this.#access.query("SELECT msg_config('write_timeout_ms') AS ms");
    return tookMs >= Math.min(ms / 2, SLOW_MS);
  }
}

module.exports = { Settler };
