// The program of a background thread: it runs the statements that background.js sends.
"use strict";
const { parentPort, workerData } = require("node:worker_threads");
const { load, query, storeOf } = require("./connection.js");

const port = /** @type {import("node:worker_threads").MessagePort} */ (parentPort);
/** @type {(import("./index.js").Database & {close(): void}) | undefined} */
let connection;
/** @type {NodeJS.Timeout | undefined} */
let timer;

function connect() {
  if (workerData.store.refusal) {
    throw new Error(
      `This call needs a second connection, but ${workerData.store.refusal}. ` +
        "Use a database file with ordinary locking.",
    );
  }
  const { main, ...attached } = workerData.files;
  const db = new (require(workerData.driver))(main ?? ":memory:");
  try {
    for (const [name, file] of Object.entries(attached)) query(db, "ATTACH ? AS ?", file, name);
    // The setting offline needs the outbox in the main file.
    load(db, workerData.target, main ? workerData.settings : { ...workerData.settings, offline: false });
    if (storeOf(db).id !== workerData.store.id) {
      throw new Error(
        "This connection's store was opened in SQL, so a second connection cannot find it. " +
          "Open it with load(db, target) instead of msg_open.",
      );
    }
  } catch (error) {
    db.close();
    throw error;
  }
  return db;
}

/** @param {import("./background.js").Statement} statement */
function run({ sql, parameters }) {
  try {
    return { rows: query((connection ??= connect()), sql, ...parameters) };
  } catch (error) {
    const { message, code } = /** @type {NodeJS.ErrnoException} */ (error);
    return { error: { message, code } };
  }
}

port.on("message", (message) => {
  clearInterval(timer);
  if (message === null) {
    connection?.close();
    port.close();
  } else if (message.intervalMs) {
    // A renewal that fails is tried again. If the lease is lost, the acknowledgement reports it.
    timer = setInterval(run, message.intervalMs, message);
  } else {
    port.postMessage(run(message));
  }
});
