// The pipeline of one Worker.run(): claim, execute, commit, settle.
// docs/jobs/workers.md lists the states and endings that all workers share.
"use strict";
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { Access, POLL_MS } = require("./access.js");
const { nowMs } = require("./attempt.js");
const { finishBackgroundCalls } = require("./background.js");
const { Claimer } = require("./claimer.js");
const { evaluate, isFree, isOpen, isTemporary, query } = require("./connection.js");
const { Snooze } = require("./handler.js");
const { declarePolicies } = require("./policies.js");
const { Settler } = require("./settler.js");
const { declareSubscriptions } = require("./task.js");
const { Transaction } = require("./transaction.js");
/** @typedef {import("./attempt.js").Attempt} Attempt */
/** @typedef {import("./index.js").Job} Job */
/**
 * @typedef {object} Plan What a worker claims, and how it runs the jobs.
 * @property {string} pattern
 * @property {string[]} [onlyTopics] The pattern matches other topics besides these.
 * @property {Map<string, import("./policies.js").Row>} [taskPolicies] The retry options of each task and subscriber.
 * @property {Array<{name: string, topic: string}>} [subscriptions]
 * @property {Array<{name: string, topic: string}>} [formerSubscriptions]
 * @property {(topic: string) => import("./attempt.js").Work} handlerOf
 * @property {boolean} isAsync No handler starts in a transaction.
 * @property {boolean} hasTimeouts
 * @property {number} [leaseMs]
 * @property {number} idleMs
 * @property {number} concurrency
 * @property {number} batch A claim takes at most this many jobs for each free slot.
 * @property {(error: unknown, job?: Job) => void} onError
 */

// A new job ends a wait at once. This limit only decides how soon an idle worker notices stop().
const WAIT_MS = 500;
const BUSY_WAIT_MS = 100; // While jobs run, a claim waits at least this long, whatever idleMs says.
const CHECK_MS = 200;
const SLOW_MS = 4; // An async handler that takes this long is as good as a pause.
const EXPIRED = "The job is a dead letter, because it was postponed beyond its lifetime. Give it a longer ttlMs.";

/** @type {Set<Run>} A lease outlasts a normal exit, so these give back their jobs then. */
const runs = new Set();
process.prependListener("exit", (code) => {
  Transaction.inHandler?.abandon();
  finishBackgroundCalls();
  runs.forEach((run) => run.settleAtExit(code));
});

/** @param {Attempt} attempt If its answer cannot be sent, the caller gets that error instead. */
function acknowledgeAtExit(attempt) {
  try {
    attempt.acknowledge();
  } catch (error) {
    if (!attempt.answers || isTemporary(error)) throw error;
    attempt.fail(error);
  }
}

class Run {
  #db;
  #plan;
  #isStopped;
  #access;
  #claimer;
  #settler;
  #leaseMs;
  /** @type {unknown[]} An error that ends the run lets the running jobs finish first. */
  #errors = [];
  /** @type {Set<Attempt[]>} Each slot that is in use runs one job, or settles several. */
  #slots = new Set();
  /** The last postponed job is ready again at this time. */
  #dueAt = 0;
  #idleAt;
  #isIdle = false;
  #isClaiming = false;
  #isSettlingDeferred = false;
  #done = 0;
  #wake = () => {};

  /**
   * @param {import("./index.js").Connection} db
   * @param {Plan} plan
   * @param {() => boolean} isStopped
   */
  constructor(db, plan, isStopped) {
    const isStopping = () => this.#isStopping;
    this.#db = db;
    this.#plan = plan;
    this.#isStopped = isStopped;
    this.#leaseMs = plan.leaseMs ?? query(db, "SELECT msg_config('lease_ms') AS ms")[0].ms;
    this.#idleAt = performance.now() + plan.idleMs;
    const access = (this.#access = new Access(db, { onError: plan.onError, isStopping }));
    const pause = () => this.#pause();
    const context = { db, access, leaseMs: this.#leaseMs, isStopping, pause };
    this.#claimer = new Claimer(context, plan, (attempts) => this.#slotsAfter(attempts));
    this.#settler = new Settler(access, this.#claimer, { isStopped, onError: plan.onError });
  }

  /** Keeps up to `concurrency` jobs in progress. Returns the number of jobs done. */
  async work() {
    const checks = setInterval(() => this.#check(), Math.min(CHECK_MS, this.#leaseMs / 6));
    runs.add(this);
    try {
      await declareSubscriptions(this.#access, this.#plan);
      await declarePolicies(this.#access, this.#plan);
      for (;;) {
        this.#startWaitingJobs();
        this.#settleDeferredJobs();
        this.#claimForFreeSlots();
        if (this.#slots.size === 0 && !this.#isClaiming) break;
        await new Promise((resolve) => (this.#wake = () => resolve(undefined)));
      }
    } finally {
      clearInterval(checks);
      runs.delete(this);
      await this.#access.background?.close();
    }
    if (this.#errors.length > 0) throw this.#errors[0];
    return this.#done;
  }

  get #isStopping() {
    return this.#isStopped() || this.#errors.length > 0;
  }

  /** Without a second connection the extension has no thread, so these checks also renew the leases. */
  #check() {
    const isAlone = !this.#access.background;
    if (isAlone && (!isOpen(this.#db) || !isFree(this.#db))) return;
    for (const attempt of this.#claimer.attempts) if (isAlone || attempt.isWatched) attempt.check();
  }

  /**
   * Lets the loop go on when `promise` has ended.
   * @param {Promise<unknown>} promise
   * @param {() => void} onEnd
   */
  #follow(promise, onEnd) {
    promise
      .catch((error) => this.#errors.push(error))
      .finally(() => {
        onEnd();
        this.#wake();
      });
  }

  // --- Claim ---

  /** Only one claim is under way at a time, because the jobs of a second one would wait behind its jobs. */
  #claimForFreeSlots() {
    const room = this.#plan.concurrency - this.#slots.size;
    const { waiting, isPrefetching } = this.#claimer;
    const isBlocked = waiting.length > 0 || isPrefetching || this.#isSettlingDeferred || this.#runsLostJob;
    if (room === 0 || isBlocked || this.#isClaiming || this.#isIdle || this.#isStopping) return;
    this.#isClaiming = true;
    this.#follow(this.#claim(room), () => (this.#isClaiming = false));
  }

  /**
   * Counts the slots that the transaction which acknowledges these jobs may claim for.
   * @param {Attempt[]} attempts
   */
  #slotsAfter(attempts) {
    if (this.#isClaiming) return 0;
    const settled = new Set(attempts);
    const busy = [...this.#slots].filter((slot) => !slot.every((attempt) => settled.has(attempt)));
    return Math.max(0, this.#plan.concurrency - busy.length);
  }

  /** @param {number} room */
  async #claim(room) {
    const [access, claimer] = [this.#access, this.#claimer];
    // The idle time starts when the last running job ends, which may be at any moment.
    const idleLeftMs = Math.max(this.#idleAt, this.#dueAt) - performance.now();
    const leftMs = this.#slots.size > 0 ? Math.max(this.#plan.idleMs, BUSY_WAIT_MS) : idleLeftMs;
    const waitMs = Math.min(WAIT_MS, Math.max(0, Math.ceil(leftMs)));
    const claim = () => claimer.claim(room, access.background ? waitMs : 0);
    // A job that cannot start yet is left to the other workers.
    const needsConnection = !access.background || !this.#plan.isAsync;
    const claimWhenFree = async () => access.whenFree(claim, () => this.#isStopping);
    const count = await access.persist(needsConnection ? claimWhenFree : claim, true);
    if (!isOpen(this.#db)) throw new TypeError("The worker's connection is not open. Stop the worker before closing.");
    this.#isIdle = count === 0 && waitMs === 0;
    if (!access.background) await (count ? nextTurn() : sleep(POLL_MS));
  }

  // --- Execute and commit ---

  /** A lost job may kill the process again, so it runs alone. No other job can then lose an attempt. */
  get #runsLostJob() {
    const [first] = this.#slots;
    return first !== undefined && first[0].runsAlone && first[0].outcome !== "failed";
  }

  #startWaitingJobs() {
    const { waiting } = this.#claimer;
    while (waiting.length > 0 && this.#slots.size < this.#plan.concurrency && !this.#runsLostJob && !this.#isStopping) {
      if (waiting[0].runsAlone && this.#slots.size > 0 && !this.#postpone(waiting[0])) return;
      this.#occupySlot(waiting.splice(0, 1), ([attempt]) => this.#process(attempt));
    }
    if (waiting.length > 0 && this.#isStopping) this.#occupySlot(waiting.splice(0), (all) => this.#release(all));
  }

  /**
   * @param {Attempt[]} attempts
   * @param {(attempts: Attempt[]) => Promise<void>} action
   */
  #occupySlot(attempts, action) {
    this.#slots.add(attempts);
    this.#follow(action(attempts), () => {
      this.#slots.delete(attempts);
      this.#idleAt = performance.now() + this.#plan.idleMs;
    });
  }

  /**
   * Snoozes a lost job that has met a busy worker. Returns false if the job must wait for the others instead.
   * @param {Attempt} attempt
   */
  #postpone(attempt) {
    // If the snoozes themselves made the worker busy, lost jobs would postpone each other.
    if ([...this.#slots].every(([other]) => other.runsAlone)) return false;
    const delayMs = evaluate(this.#db, "msg_postpone_ms(?, ?)", attempt.job.id, attempt.job.attempts);
    if (delayMs === null) return false;
    attempt.fail(new Snooze(delayMs));
    return true;
  }

  /**
   * Runs the handler of a job, and settles the job or defers that.
   * @param {Attempt} attempt
   */
  async #process(attempt) {
    const postponedMs = attempt.error instanceof Snooze ? Number(attempt.error.delayMs) : 0;
    const startedAt = nowMs();
    let [isDeferred, hasPaused] = [false, false];
    try {
      await this.#execute(attempt);
      if (attempt.isFinished) {
        await this.#access.untilTransactionEnds(); // The handler's writes may be part of that transaction.
        isDeferred = this.#settler.defer(attempt);
        hasPaused = !isDeferred && (await this.#acknowledge([attempt]));
      } else if (attempt.phase === "claimed") {
        isDeferred = true;
        this.#claimer.deferred.push(attempt);
      }
    } finally {
      if (!isDeferred) await this.#settle([attempt]);
    }
    if (postponedMs > 0) this.#dueAt = performance.now() + postponedMs + POLL_MS;
    if (hasPaused) return;
    // A signal that came during a synchronous handler is seen in the next poll phase, which lies
    // between two turns of the event loop.
    await nextTurn();
    // Quick jobs that share an acknowledgement also share the pause before it.
    await (isDeferred && nowMs() - startedAt < SLOW_MS ? nextTurn() : this.#pause());
  }

  /**
   * Runs the parts of a handler. No transaction stays open across an await, where it would take in the
   * application's writes.
   * @param {Attempt} attempt
   */
  async #execute(attempt) {
    while (attempt.isActive || (attempt.phase === "claimed" && !this.#isStopping && !attempt.isObsolete())) {
      if (attempt.isAsync) {
        const startedAt = nowMs();
        await attempt.runAsync();
        if (nowMs() - startedAt >= SLOW_MS) this.#claimer.noteFreeLock();
      } else if (attempt.awaitsCompletion || attempt.isFinished) break;
      else await this.#commit(attempt);
    }
  }

  /**
   * Runs the synchronous parts of a job in a transaction on the application's connection.
   * @param {Attempt} attempt
   */
  async #commit(attempt) {
    const claimer = this.#claimer;
    const commitDone = () => claimer.commit(attempt);
    const outcome = await this.#access.transaction(attempt, (transaction) => {
      return transaction.run({ defers: !attempt.isFinished && claimer.defers(attempt), commitDone });
    });
    if (outcome === undefined) attempt.reset();
  }

  /**
   * Gives the event loop and other writers their turn.
   * @returns {Promise<void>}
   */
  #pause() {
    const pauseMs = this.#isStopping ? 0 : this.#claimer.pauseMs();
    return pauseMs > 0 ? sleep(pauseMs) : nextTurn();
  }

  // --- Settle ---

  /**
   * Settles the deferred jobs before the next claim. The extension's thread may still be waiting to release a skipped
   * job, and that claim must find the job in its old place.
   */
  #settleDeferredJobs() {
    const { deferred, waiting } = this.#claimer;
    if (deferred.length === 0 || waiting.length > 0 || this.#slots.size >= this.#plan.concurrency) return;
    this.#isSettlingDeferred = true;
    this.#occupySlot(deferred.splice(0), async (attempts) => {
      const { claimed: skipped, returned: finished = [] } = Object.groupBy(attempts, ({ phase }) => phase);
      try {
        if (skipped) await this.#release(skipped);
        await this.#acknowledge(finished);
      } finally {
        this.#isSettlingDeferred = false;
        await this.#settle(finished);
      }
    });
  }

  /**
   * Acknowledges finished jobs. Returns true if the second connection has done that, and so has made the pause.
   * @param {Attempt[]} attempts
   */
  async #acknowledge(attempts) {
    if (await this.#settler.acknowledge(attempts)) return this.#access.background !== undefined;
    for (const attempt of attempts) if (attempt.isFinished) await this.#commit(attempt);
    return false;
  }

  /**
   * Ends the run if the attempt has met an error that would fail every other job too.
   * @param {Attempt} attempt
   */
  async #haltForFault(attempt) {
    const error = attempt.fileError;
    if (!(await this.#settler.isFaultOfFile(error))) return;
    attempt.haltWorker();
    this.#errors.push(error);
  }

  /**
   * Gives back the jobs that are not done, and reports their failures.
   * @param {Attempt[]} attempts
   */
  async #settle(attempts) {
    /** @type {Array<[unknown, Job]>} These are reported last, because onError may throw. */
    const failures = [];
    for (const attempt of attempts) {
      if (attempt.fileError) await this.#haltForFault(attempt);
      if (attempt.isCompleting) await this.#access.when(() => attempt.endCompletion());
      if (attempt.outcome === "done") {
        this.#done++;
        if (attempt.lateError) failures.push([attempt.lateError, attempt.job]);
      } else {
        const isSettled = await this.#settler.giveBack(attempt).catch((e) => void failures.push([e, attempt.job]));
        if (!isSettled) attempt.abandon();
        if (!attempt.isPostponed) failures.push([attempt.error, attempt.job]);
        else if (isSettled && (await this.#settler.hasExpired(attempt))) {
          failures.push([new Error(EXPIRED, { cause: attempt.error }), attempt.job]);
        }
      }
      this.#claimer.attempts.delete(attempt);
    }
    for (const [error, job] of failures) this.#plan.onError(error, job);
  }

  /** @param {Attempt[]} attempts These jobs have not started. */
  async #release(attempts) {
    const isReleased = await this.#settler.release(attempts).catch(this.#plan.onError);
    for (const attempt of attempts) {
      if (!isReleased) attempt.abandon();
      this.#claimer.attempts.delete(attempt);
    }
  }

  /** @param {number} code */
  settleAtExit(code) {
    const error = new Error(`The process exited with code ${code} during the job.`);
    try {
      this.#settler.settleAtExit();
    } catch (failure) {
      // After any other failure, the jobs are settled one by one.
      if (isTemporary(failure)) return this.#plan.onError(failure);
    }
    for (const attempt of this.#claimer.attempts) {
      try {
        if (attempt.isCompleting) attempt.endCompletion();
        else if (attempt.phase === "returned" && isFree(this.#db)) acknowledgeAtExit(attempt);
        if (attempt.isActive) attempt.fail(error);
        if (attempt.outcome !== "done") query(this.#db, ...attempt.settlement);
      } catch (failure) {
        this.#plan.onError(failure, attempt.job); // The job returns when its lease ends.
        if (isTemporary(failure)) return; // Each further job would delay the exit for as long.
      }
    }
  }
}

module.exports = { Run };
