// A worker's claims and the renewal of their leases. This runs on the background thread, so that it
// goes on while the event loop is blocked, or else on the application's connection.
"use strict";
const { isFree, query } = require("./connection.js");
/** @typedef {import("./index.js").Database} Database */
/** @typedef {{id: string, token: string}} Claim */
/**
 * @typedef {object} Progress What the worker reports about a claim.
 * @property {boolean} [settled] The claim needs no more renewals.
 * @property {boolean} [watched] The handler wants to hear of a cancellation.
 * @property {{at: number, reason: string} | null} [timeout] The running handler's, by nowMs().
 */
/** @typedef {Claim & Progress & {renewedAt: number}} Held */

const CHECK_MS = 1000;
const CLAIM =
  'SELECT id, token, topic, value, sender, attempts, "key", "group" FROM msg_claim(?, ?, ?, ?, NULL, ?, ?)';

/** Reads a monotonic clock that all threads share. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * A token alone names no claim, because the jobs of one msg_claim share it.
 * @param {Claim} claim
 */
function keyOf({ id, token }) {
  return id + token;
}

/**
 * Renews leases, also lapsed ones whose job nobody took, and returns the claims that are lost.
 * @template {Claim} T
 * @param {Database} db
 * @param {T[]} claims
 * @param {number} leaseMs
 * @returns {T[]}
 */
function renew(db, claims, leaseMs) {
  if (claims.length === 0) return [];
  const list = JSON.stringify(claims, ["id", "token"]);
  const [{ count }] = query(db, "SELECT msg_extend(?, ?, NULL, 1) AS count", list, leaseMs);
  if (count === claims.length) return [];
  if (count === 0) return claims;
  // msg_extend returns only a count, so the lost claims are found by bisection.
  const half = claims.length >> 1;
  return [claims.slice(0, half), claims.slice(half)].flatMap((part) => renew(db, part, leaseMs));
}

class Claims {
  #db;
  #leaseMs;
  #onLost;
  /** @type {Map<string, Held>} */
  #held = new Map();
  #intervalMs;
  #checkAt = Infinity;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * @param {Database} db
   * @param {number} leaseMs
   * @param {(key: string) => void} onLost Receives the key of a claim that is no longer held.
   */
  constructor(db, leaseMs, onLost) {
    this.#db = db;
    this.#leaseMs = leaseMs;
    this.#onLost = onLost;
    this.#intervalMs = Math.min(leaseMs / 3, CHECK_MS);
  }

  /**
   * Claims up to `count` jobs, and renews their leases from now on.
   * @param {string} topic
   * @param {number} count
   * @param {number} waitMs The wait blocks the thread, so it ends when the leases need attention.
   * @param {boolean} isolate
   */
  claim(topic, count, waitMs, isolate) {
    if (nowMs() >= this.#checkAt) this.#check();
    const limitMs = Math.min(waitMs, Math.max(0, Math.ceil(this.#checkAt - nowMs())));
    const rows = query(this.#db, CLAIM, topic, count, this.#leaseMs, limitMs, +isolate, 0);
    this.hold(rows);
    return rows;
  }

  /** @param {Claim[]} claims These are renewed from now on. */
  hold(claims) {
    for (const { id, token } of claims) {
      this.#held.set(keyOf({ id, token }), { id, token, renewedAt: nowMs() });
    }
    if (this.#checkAt === Infinity) this.#schedule();
  }

  /**
   * @param {string} key
   * @param {Progress} progress
   */
  report(key, progress) {
    Object.assign(this.#held.get(key) ?? {}, progress);
    if (progress.settled) this.#held.delete(key);
    if (this.#held.size === 0) this.#schedule();
  }

  close() {
    clearTimeout(this.#timer);
  }

  #schedule() {
    clearTimeout(this.#timer);
    this.#checkAt = this.#held.size > 0 ? nowMs() + this.#intervalMs : Infinity;
    if (this.#held.size > 0) this.#timer = setTimeout(() => this.#check(), this.#intervalMs);
  }

  /** Renews each lease after a third of its time, unless its handler has timed out. */
  #check() {
    this.#schedule();
    const now = nowMs();
    /** @type {(claim: Held, thirds: number) => boolean} */
    const hasUsed = (claim, thirds) =>
      now - claim.renewedAt + this.#intervalMs / 2 >= (this.#leaseMs * thirds) / 3;
    const held = [...this.#held.values()];
    const inTime = held.filter(({ timeout }) => !timeout || now < timeout.at);
    try {
      if (!isFree(this.#db)) return;
      const due = inTime.filter((claim) => hasUsed(claim, 1) || this.#seemsCancelled(claim));
      renew(this.#db, due, this.#leaseMs).forEach((claim) => this.#lose(claim));
      for (const claim of due) claim.renewedAt = now;
      // The lease of a hung handler is about to end. This records why, and frees the job.
      for (const claim of held) {
        if (!claim.timeout || now < claim.timeout.at || !hasUsed(claim, 2)) continue;
        query(this.#db, "SELECT msg_retry(?, ?, ?)", claim.id, claim.timeout.reason, claim.token);
        this.#lose(claim);
      }
    } catch {
      // The next check tries again. If a lease is lost meanwhile, the acknowledgement reports it.
    }
  }

  /**
   * This read is cheaper than a renewal, which then decides.
   * @param {Held} claim
   */
  #seemsCancelled({ id, watched }) {
    const sql = "SELECT state FROM msg_messages WHERE id = ?";
    return watched && query(this.#db, sql, id)[0]?.state !== "claimed";
  }

  /** @param {Claim} claim */
  #lose(claim) {
    this.#held.delete(keyOf(claim));
    this.#onLost(keyOf(claim));
  }
}

module.exports = { CLAIM, Claims, keyOf, nowMs, renew };
