// call(): any number of open calls, which one hub sends and whose answers it receives.
"use strict";
const { errorOf, LEFT, UNSENT } = require("./background.js");
const { isTemporary, milliseconds } = require("./connection.js");
const { bind, encodeOptions } = require("./convert.js");
const { Hub, onAbort } = require("./hub.js");
const { messageOf } = require("./received.js");
/**
 * @typedef {object} OpenCall
 * @property {string} topic
 * @property {[string, unknown]} payload
 * @property {string} options
 * @property {number} deadline
 * @property {(error: unknown, answer?: import("./index.js").Message) => void} end
 * @property {Int32Array} [state] While the thread has the call, this one number tells whether it has taken it.
 * @property {string} [id] The call is stored.
 */

const LINGER_MS = 5000; // Starting a thread costs as much as hundreds of calls.
const MAX_BATCH = 1000;
const MAX_TIMER_MS = 2 ** 31 - 1;

/** @type {Map<string, Caller>} */
const callers = new Map();

class RemoteError extends Error {
  name = "RemoteError";
  code = /** @type {const} */ ("MSG_REMOTE");

  /**
   * @param {string} topic
   * @param {string} reason
   */
  constructor(topic, reason) {
    super(`The handler of '${topic}' failed: ${reason}`);
    this.topic = topic;
    this.reason = reason;
  }
}

class Caller {
  #hub;
  /** @type {Set<OpenCall>} */
  #unsent = new Set();
  /** @type {Map<string | undefined, OpenCall>} */
  #sent = new Map();
  #usedAt = performance.now();

  /** @param {Hub} hub */
  constructor(hub) {
    this.#hub = hub;
  }

  /** @param {OpenCall} call */
  add(call) {
    this.#unsent.add(call);
    this.#hub.wake();
  }

  /**
   * Forgets a call, and keeps the thread from sending it. Returns false if it is too late for that.
   * @param {OpenCall} call
   */
  remove(call) {
    this.#unsent.delete(call);
    this.#sent.delete(call.id);
    this.#usedAt = performance.now();
    return !call.id && (!call.state || Atomics.exchange(call.state, 0, LEFT) === UNSENT);
  }

  /**
   * Ends a call with an error that tells what has become of it.
   * @param {OpenCall} call
   * @param {number} timeoutMs
   */
  timeOut(call, timeoutMs) {
    const { outage, isLocal } = this.#hub;
    let fate = "It was sent, and its handler may have run. Check the topic's responders, or raise the timeout.";
    if (!this.remove(call)) {
      if (!call.id) fate = "It may have been sent, but the store has not confirmed that in time.";
    } else if (!isLocal) fate = `It was not sent, because MongoDB has not answered in time. ${outage?.error ?? ""}`;
    else if (outage) fate = "It was not sent, because the file stayed locked. Commit before a call.";
    else fate = "It was not sent, because the file was locked or the time ran out. Commit first, or wait longer.";
    const error = new Error(`The call to '${call.topic}' got no answer within ${timeoutMs} ms. ${fate}`.trim());
    call.end(Object.assign(error, { name: "TimeoutError", code: "MSG_TIMEOUT" }));
  }

  isIdle() {
    return this.#unsent.size + this.#sent.size === 0 && performance.now() >= this.#usedAt + LINGER_MS;
  }

  async step() {
    /** @type {Map<string, OpenCall[]>} */
    const batches = new Map();
    for (const call of this.#unsent) {
      const batch = batches.getOrInsert(call.topic, []);
      if (batch.length < MAX_BATCH) batch.push(call);
    }
    for (const batch of batches.values()) await this.#send(batch.filter((call) => this.#unsent.has(call)));
    for (const row of await this.#hub.receive(this.#unsent.size === 0)) {
      const call = this.#sent.get(row.in_answer_to);
      if (row.call_error === null) call?.end(undefined, messageOf(row));
      else call?.end(new RemoteError(call.topic, row.call_error));
    }
  }

  /** @param {unknown} error */
  fail(error) {
    for (const call of [...this.#unsent, ...this.#sent.values()]) call.end(error);
  }

  /** @param {OpenCall[]} batch */
  async #send(batch) {
    const states = new Int32Array(new SharedArrayBuffer(4 * batch.length));
    const toWallClock = Date.now() - performance.now(); // Each thread has its own monotonic clock.
    const calls = batch.map((call, i) => {
      call.state = states.subarray(i, i + 1);
      return { topic: call.topic, payload: call.payload, options: call.options, endsAt: call.deadline + toWallClock };
    });
    try {
      const rows = await this.#hub.background.call({ calls, states, isLocal: this.#hub.isLocal });
      this.#hub.outage = undefined;
      batch.forEach((call, i) => {
        if (rows[i].error) call.end(errorOf(rows[i].error));
        else if (rows[i].id && this.#unsent.delete(call)) this.#sent.set((call.id = rows[i].id), call);
      });
    } catch (error) {
      // A call that may be stored is never sent again.
      for (const [i, call] of batch.entries()) if (!isTemporary(error) || states[i] !== UNSENT) call.end(error);
      if (isTemporary(error)) throw error;
    }
  }
}

/** @type {typeof import("./index.js").call} */
function call(db, topic, value, timeoutMs, options) {
  return new Promise((resolve, reject) => {
    const { signal, ...sendOptions } = options ?? {};
    const limitMs = milliseconds(db, "timeoutMs", timeoutMs);
    if (limitMs < 1 || limitMs > MAX_TIMER_MS) {
      throw new RangeError(`The timeoutMs of a call must be from 1 to ${MAX_TIMER_MS}, not ${timeoutMs}.`);
    }
    signal?.throwIfAborted();
    /** @type {OpenCall} */
    const open = {
      topic,
      // The caller may reuse its buffer before the thread has got it.
      payload: bind(value instanceof Uint8Array ? Uint8Array.from(value) : value),
      options: encodeOptions(sendOptions),
      deadline: performance.now() + limitMs,
      end(error, answer) {
        clearTimeout(timer);
        forgetSignal();
        caller.remove(open);
        if (answer) resolve(answer);
        else reject(error);
      },
    };
    const caller = Hub.clientOf(db, callers, Caller);
    const forgetSignal = onAbort(signal, () => open.end(signal?.reason));
    // This timer is also what keeps the process alive.
    const timer = setTimeout(() => caller.timeOut(open, limitMs), limitMs);
    caller.add(open);
  });
}

module.exports = { call, RemoteError };
