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
  if (workerData.store.inMemory) {
    throw new Error("A second connection cannot reach messages in memory. Use a database file.");
  }
  const [main, ...attached] = workerData.files;
  const db = new (require(workerData.driver))(main.file || ":memory:");
  try {
    for (const { name, file } of attached) query(db, "ATTACH ? AS ?", file, name);
    load(db, workerData.target, workerData.settings);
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
