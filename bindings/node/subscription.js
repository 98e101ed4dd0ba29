// Receiving broadcasts, as an iterator and as an async iterator.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { Background } = require("./background.js");
const { isTemporary, milliseconds } = require("./connection.js");
const { encodeOptions } = require("./convert.js");
const { COLUMNS, messageOf, withHidden } = require("./received.js");
/** @typedef {import("./index.js").Message} Message */

const WAIT_MS = 250; // A new message ends a wait at once.
const CLOSE_MS = 500; // In an outage, close() blocks for this long.
const MANY = 20;
// A message counts as received once it is read, so none is read ahead.
const AWAIT = `SELECT ${COLUMNS} FROM msg_await(?, ?, 1) LIMIT 1`;

let openCount = 0;
let hasWarned = false;

/** @type {typeof import("./index.js").subscribe} */
function subscribe(db, pattern, options) {
  const { idleMs: givenIdleMs = Infinity, ...listenOptions } = options ?? {};
  const idleMs = milliseconds(db, "idleMs", givenIdleMs);
  const encoded = encodeOptions(listenOptions);
  const background = new Background(db);
  let isClosed = false;
  const close = () => {
    if (isClosed) return;
    isClosed = true;
    openCount--;
    // A wait that went on would take a message from the other connections of a named node.
    background.endWaits(CLOSE_MS);
    background.close();
  };
  if (++openCount > MANY && !hasWarned) {
    hasWarned = true;
    console.error(
      `sqlite-msg: This process has more than ${MANY} open subscriptions, each with a thread and a connection. ` +
        "Use listen() instead of subscribe(), which is made for that.",
    );
  }
  try {
    background.querySync("SELECT msg_listen(?, ?)", pattern, encoded);
  } catch (error) {
    close();
    throw error;
  }

  /** Yields the length of each wait for one message, until the subscription is idle or closed. */
  function* waits() {
    const idleAt = performance.now() + idleMs;
    for (let waitMs = -1; waitMs !== 0 && !isClosed; ) {
      waitMs = Math.min(WAIT_MS, Math.max(0, Math.ceil(idleAt - performance.now())));
      yield waitMs;
    }
  }

  /** @type {(row?: any) => IteratorResult<Message, undefined>} Without a row, the loop ends. */
  const step = (row) => {
    if (row) {
      const { id, topic, value, sender, json, ...others } = messageOf(row);
      return { done: false, value: withHidden({ id, topic, value, sender, json }, others) };
    }
    close();
    return { done: true, value: undefined };
  };

  /** @type {(error: unknown, waitMs: number) => void} A locked file or an outage is waited out. */
  const throwIfFinal = (error, waitMs) => {
    if (isTemporary(error) && waitMs > 0) return;
    close();
    throw error;
  };

  function nextSync() {
    for (const waitMs of waits()) {
      try {
        const [row] = background.querySync(AWAIT, pattern, waitMs);
        if (row) return step(row);
      } catch (error) {
        throwIfFinal(error, waitMs);
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, waitMs);
      }
    }
    return step();
  }

  async function next() {
    for (const waitMs of waits()) {
      try {
        const [row] = await background.query(AWAIT, pattern, waitMs);
        if (row) return step(row);
      } catch (error) {
        throwIfFinal(error, waitMs);
        await sleep(waitMs);
      }
    }
    return step();
  }

  /** @type {import("./index.js").Subscription} */
  const subscription = {
    close,
    next,
    return: async () => step(),
    [Symbol.asyncIterator]: () => subscription,
    [Symbol.iterator]: () => ({ next: nextSync, return: () => step() }),
  };
  return subscription;
}

module.exports = { subscribe };
