// listen(): any number of listeners, which one hub feeds.
"use strict";
const { setImmediate: nextTurn } = require("node:timers/promises");
const { evaluate, isTemporary } = require("./connection.js");
const { Hub, onAbort } = require("./hub.js");
const { messageOf } = require("./received.js");
/** @typedef {import("./index.js").Message} Message */

const BUFFER = 10_000;
const TURN_MS = 10;
const LOCK_WARNING_MS = 5000;
const ABANDON_MS = 1000;
const WILDCARD = /[*?[]|^\/.*\/$/s;
const MATCHES = `SELECT pattern.value AS pattern, topic.value AS topic FROM json_each(?) pattern, json_each(?) topic
  WHERE msg_topic_matches(pattern.value, topic.value)`;

/** @type {Map<string, Router>} */
const routers = new Map();
/** @type {FinalizationRegistry<Inbox>} */
const forgotten = new FinalizationRegistry((inbox) => inbox.abandon());
/** @type {{endsAt: number, next: Promise<void>} | undefined} Listeners have read in this turn of the event loop. */
let turn;

/** A read from a buffer never reaches the event loop. This returns its next turn once the readers have had theirs. */
function overdueTurn() {
  turn ??= { endsAt: performance.now() + TURN_MS, next: nextTurn().then(() => (turn = undefined)) };
  return performance.now() > turn.endsAt ? turn.next : undefined;
}

/** Keeps the hub's node subscribed to the listeners' patterns, and hands them its messages. */
class Router {
  #hub;
  /** @type {Map<string, Set<Inbox>>} */
  #inboxes = new Map();
  /** @type {Set<string>} The patterns to which the node is certainly subscribed. */
  subscribed = new Set();
  /** @type {Set<string>} The patterns that have got their first listener or lost their last. */
  #changed = new Set();
  /** @type {any[]} These messages are received, but not yet routed. */
  #rows = [];
  #waits = 0;
  /** @type {number | undefined} */
  #reportedOutage;

  /** @param {Hub} hub */
  constructor(hub) {
    this.#hub = hub;
  }

  /** @param {Inbox} inbox */
  add(inbox) {
    this.#inboxes.getOrInsert(inbox.pattern, new Set()).add(inbox);
    if (!this.subscribed.has(inbox.pattern)) this.#noteChange(inbox.pattern);
  }

  /** @param {Inbox} inbox */
  remove(inbox) {
    const inboxes = this.#inboxes.get(inbox.pattern);
    if (!inboxes?.delete(inbox) || inboxes.size > 0) return;
    this.#inboxes.delete(inbox.pattern);
    this.#noteChange(inbox.pattern);
  }

  /** @param {1 | -1} change The process lives while somebody waits. */
  countWait(change) {
    this.#hub.background.keepAlive((this.#waits += change) > 0);
  }

  isIdle() {
    return this.#inboxes.size === 0;
  }

  async step() {
    for (const pattern of [...this.#changed]) if (!this.isIdle()) await this.#update(pattern);
    if (this.isIdle()) return;
    if (this.#rows.length === 0) this.#rows = await this.#hub.receive(this.#changed.size === 0);
    await this.#route(this.#rows.filter(({ recipients }) => recipients === null));
    this.#rows = [];
  }

  /** @param {{error: unknown, since: number}} outage */
  onOutage({ error, since }) {
    if (since === this.#reportedOutage || (this.#hub.isLocal && performance.now() < since + LOCK_WARNING_MS)) return;
    this.#reportedOutage = since;
    console.error(`sqlite-msg: The listeners cannot reach their queue, and keep trying. ${error}`);
  }

  /** @param {unknown} error */
  fail(error) {
    for (const inboxes of this.#inboxes.values()) for (const inbox of inboxes) inbox.end({ error });
  }

  /** @param {string} pattern */
  #noteChange(pattern) {
    this.#changed.add(pattern);
    this.#hub.wake();
  }

  /** @param {string} pattern */
  async #update(pattern) {
    const isWanted = this.#inboxes.has(pattern);
    this.subscribed.delete(pattern);
    try {
      await this.#hub.background.query(`SELECT ${isWanted ? "msg_listen" : "msg_unlisten"}(?)`, pattern);
    } catch (error) {
      if (isTemporary(error) || !isWanted) throw error;
      for (const inbox of this.#inboxes.get(pattern) ?? []) inbox.end({ error });
      return void this.#changed.delete(pattern);
    }
    if (isWanted) this.subscribed.add(pattern);
    if (isWanted === this.#inboxes.has(pattern)) this.#changed.delete(pattern);
    for (const inbox of this.#inboxes.get(pattern) ?? []) inbox.notify();
  }

  /** @param {any[]} rows */
  async #route(rows) {
    if (rows.length === 0) return;
    /** @type {Map<string, string[]>} */
    const patternsOf = new Map(rows.map(({ topic }) => [topic, WILDCARD.test(topic) ? [] : [topic]]));
    const lists = [[...this.subscribed].filter((pattern) => WILDCARD.test(pattern)), [...patternsOf.keys()]];
    if (lists[0].length > 0) {
      const matches = await this.#hub.background.query(MATCHES, ...lists.map((list) => JSON.stringify(list)));
      for (const { pattern, topic } of matches) patternsOf.get(topic)?.push(pattern);
    }
    for (const row of rows) {
      for (const pattern of patternsOf.get(row.topic) ?? []) this.#inboxes.get(pattern)?.forEach((it) => it.push(row));
    }
  }
}

/** The unread messages of one listener. */
class Inbox {
  pattern;
  missed = 0;
  /** @type {{error?: unknown} | undefined} The listener is closed, or has failed with this error. */
  ending;
  #router;
  #size;
  #forgetSignal;
  /** @type {any[]} A ring, whose unread rows have the positions from #first up to #end. */
  #rows = [];
  #first = 0;
  #end = 0;
  /** @type {Set<() => void>} */
  #waiting = new Set();

  /**
   * @param {Router} router
   * @param {string} pattern
   * @param {number} size
   * @param {AbortSignal} [signal]
   */
  constructor(router, pattern, size, signal) {
    this.pattern = pattern;
    this.#router = router;
    this.#size = size;
    this.#forgetSignal = onAbort(signal, () => this.close());
    router.add(this);
  }

  /** @param {unknown} row */
  push(row) {
    if (this.#end - this.#first === this.#size) {
      this.#first++;
      if (this.missed++ === 0) {
        console.error(
          `sqlite-msg: A listener on '${this.pattern}' has ${this.#size} unread messages, and drops the oldest. ` +
            "Read faster, raise its buffer, or close it. Its property missed counts the losses.",
        );
      }
    }
    this.#rows[this.#end++ % this.#size] = row;
    this.notify();
  }

  /**
   * @param {AbortSignal} [signal]
   * @returns {Promise<IteratorResult<Message, undefined>>}
   */
  async read(signal) {
    for (;;) {
      signal?.throwIfAborted();
      if (this.#first < this.#end) {
        const pause = overdueTurn();
        if (!pause) return { done: false, value: messageOf(this.#take()) };
        await pause;
      } else if (!this.ending) await this.change(signal);
      else if (this.ending.error) throw this.ending.error;
      else return { done: true, value: undefined };
    }
  }

  /**
   * Waits until notify() is called or the signal aborts.
   * @param {AbortSignal} [signal]
   * @returns {Promise<void>}
   */
  change(signal) {
    return new Promise((resolve) => {
      const resume = () => {
        forgetSignal();
        this.#waiting.delete(resume);
        this.#router.countWait(-1);
        resolve();
      };
      const forgetSignal = onAbort(signal, resume);
      this.#waiting.add(resume);
      this.#router.countWait(1);
    });
  }

  notify() {
    if (this.#waiting.size > 0) for (const resume of this.#waiting) resume();
  }

  /** @param {{error?: unknown}} ending */
  end(ending) {
    this.ending = ending;
    this.#forgetSignal();
    this.#router.remove(this);
    this.notify();
  }

  close() {
    this.#first = this.#end = this.#rows.length = 0;
    this.end({});
  }

  /** Closes a listener that the application has dropped, once its pending reads have got their messages. */
  abandon() {
    if (this.#waiting.size > 0) setTimeout(() => this.abandon(), ABANDON_MS).unref();
    else if (!this.ending) this.end({});
  }

  #take() {
    const position = this.#first++ % this.#size;
    const row = this.#rows[position];
    this.#rows[position] = undefined;
    if (this.#first === this.#end) this.#first = this.#end = 0; // The ring of a quick reader stays small.
    return row;
  }
}

/** @type {typeof import("./index.js").listen} */
async function listen(db, pattern, options) {
  const { buffer = BUFFER, signal, ...others } = options ?? {};
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`'${unknown}' is not an option of listen(). Use buffer or signal.`);
  if (typeof pattern !== "string") throw new TypeError("The second argument of listen() must be a topic or pattern.");
  if (!Number.isInteger(buffer) || buffer < 1) throw new RangeError(`buffer must be a count from 1, not ${buffer}.`);
  signal?.throwIfAborted();
  evaluate(db, "msg_topic_matches(?, 'a')", pattern); // A bad pattern fails even in an outage.
  const router = Hub.clientOf(db, routers, Router);
  const inbox = new Inbox(router, pattern, buffer, signal);
  while (!router.subscribed.has(pattern) && !inbox.ending) await inbox.change();
  if (inbox.ending) throw inbox.ending.error ?? signal?.reason;
  const close = () => inbox.close();
  const listener = {
    close,
    next: (/** @type {{signal?: AbortSignal}} */ { signal } = {}) => inbox.read(signal),
    return: () => (close(), inbox.read()),
    get missed() {
      return inbox.missed;
    },
    [Symbol.asyncIterator]: () => listener,
    [Symbol.asyncDispose]: async () => close(),
  };
  forgotten.register(listener, inbox);
  return listener;
}

module.exports = { listen };
