// SIGINT, SIGTERM and Ctrl-Break stop the running workers, which share one listener for each signal.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");

const SIGNALS = ["SIGINT", "SIGTERM", "SIGBREAK"];
// npm, tsx and `node --watch` pass on a signal that the terminal has also sent, and other libraries'
// hooks end the process if nobody else listens. So the listeners outlast the first signal by this long.
const REPEAT_MS = 500;
const LINGER_WARNING_MS = 5000;

/** @type {Set<() => void>} These functions stop the workers that no signal has reached yet. */
const listening = new Set();
let running = 0;
/** @type {Promise<void> | undefined} This ends once a further signal has its usual effect. */
let repeating;
/** @type {NodeJS.Timeout | undefined} */
let warning;

function onSignal() {
  for (const stop of listening) stop();
  listening.clear();
  repeating ??= sleep(REPEAT_MS).then(() => {
    repeating = undefined;
    removeUnusedListeners();
  });
}

function removeUnusedListeners() {
  if (listening.size === 0 && !repeating) SIGNALS.forEach((signal) => process.off(signal, onSignal));
}

function warnOfLingering() {
  console.error(
    "sqlite-msg: A signal has stopped the worker, but the process lives on and handles no jobs. Close your " +
      "servers when run() returns, or pass `handleSignals: false` and call stop() in your own shutdown.",
  );
}

/**
 * Runs `work`, during which a signal calls `stop`.
 * @template T
 * @param {() => void} stop
 * @param {() => Promise<T>} work
 */
async function withSignals(stop, work) {
  if (listening.size === 0 && !repeating) SIGNALS.forEach((signal) => process.on(signal, onSignal));
  listening.add(stop);
  running++;
  clearTimeout(warning);
  try {
    return await work();
  } finally {
    const wasSignalled = !listening.delete(stop);
    if (wasSignalled) await repeating;
    removeUnusedListeners();
    if (--running === 0 && wasSignalled) warning = setTimeout(warnOfLingering, LINGER_WARNING_MS).unref();
  }
}

module.exports = { withSignals };
