// The program of a background thread: it runs the statements that background.js sends.
"use strict";
const { workerData } = require("node:worker_threads");
const { load, query, storeOf } = require("./connection.js");
const { open } = require("./drivers/index.js");

/** @type {import("node:worker_threads").MessagePort} */
const port = workerData.port;
/** @type {(import("./index.js").Connection & {close(): void}) | undefined} */
let connection;

/** @returns {NonNullable<typeof connection>} */
function connect() {
  if (workerData.store.refusal) {
    throw new Error(
      `This call needs a second connection, but ${workerData.store.refusal}. ` +
        "Use a database file with ordinary locking.",
    );
  }
  const { main, ...attached } = workerData.files;
  const db = open(workerData.driver, main ?? ":memory:");
  try {
    for (const [name, file] of Object.entries(attached)) query(db, "ATTACH ? AS ?", file, name);
    for (const pragma of workerData.pragmas) query(db, `PRAGMA ${pragma}`);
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

/** @param {{sql: string, parameters: unknown[]}} call */
function answer({ sql, parameters }) {
  try {
    return { rows: query((connection ??= connect()), sql, ...parameters) };
  } catch (error) {
    const failure = /** @type {Error} */ (error);
    return { error: { message: failure.message, fields: { ...failure } } }; // Each driver has its own fields for the code.
  }
}

port.on("message", (call) => {
  if (call === "close") {
    connection?.close();
    port.close();
  } else {
    port.postMessage(answer(call));
    Atomics.add(workerData.replyCount, 0, 1);
    Atomics.notify(workerData.replyCount, 0);
  }
});
