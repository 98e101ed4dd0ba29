// Delivering the deferred commits before the process ends, and warning of those that remain.
//
// While SIGTERM has a listener, it cannot end the process past its exit handlers. A listener that raises the signal
// again must first remove all listeners, so the removal of the last one is the moment to deliver.
"use strict";
const { getEnvironmentData, isMainThread, setEnvironmentData } = require("node:worker_threads");

// Only the main thread can see the listeners. A thread that it starts later inherits this mark.
const IS_WATCHED = `${__filename} watches SIGTERM`;

/** @typedef {(on: boolean) => string | null} DeferCommits Calls msg_defer_commits. */

/**
 * Lets commits be deferred only while SIGTERM has a listener.
 * @param {() => DeferCommits} connect Opens a connection that stays open until the exit.
 * @returns {boolean} Whether the listeners are watched. If they are not, no commit may be deferred.
 */
function watchEnding(connect) {
  if (!isMainThread) return Boolean(getEnvironmentData(IS_WATCHED));
  /** @type {DeferCommits} */
  let deferCommits;
  try {
    deferCommits = connect();
  } catch {
    return false; // The package cannot open a connection with a driver that is part of a bundle.
  }
  const hasListener = () => process.listenerCount("SIGTERM") > 0;
  deferCommits(hasListener());
  /** @type {import("node:events").EventEmitter} */
  const events = process;
  events.on("newListener", (name) => name === "SIGTERM" && deferCommits(true));
  // This runs before the runtime's own listener, which gives the signal its default action back.
  events.prependListener("removeListener", (name) => name === "SIGTERM" && !hasListener() && deferCommits(false));
  process.on("exit", () => {
    const warning = deferCommits(false);
    if (warning) console.error(`sqlite-msg: ${warning}`);
  });
  setEnvironmentData(IS_WATCHED, true);
  return true;
}

module.exports = { watchEnding };
