// What became of a job: its status, its result, and cancelling it.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { isTemporary, milliseconds, query } = require("./connection.js");

const MAX_POLL_MS = 100;
const ID = /^[0-9a-f]{24}$/i;

class JobFailed extends Error {
  name = "JobFailed";

  /**
   * @param {string} id
   * @param {import("./index.js").Status} status
   */
  constructor(id, status) {
    super(`Job ${id} is ${status.state}${status.error ? `: ${status.error}` : "."}`);
    this.id = id;
    this.status = status;
  }
}

class JobCancelled extends JobFailed {
  name = "JobCancelled";
}

class ResultTruncated extends Error {
  name = "ResultTruncated";

  /**
   * @param {string} id
   * @param {import("./index.js").Status} status
   */
  constructor(id, status) {
    super(`Job ${id} is done, but its result was too large and has been cut. Store it elsewhere, and return its key.`);
    this.id = id;
    this.status = status;
  }
}

/** @type {typeof import("./index.js").status} */
function status(db, id) {
  const [{ json }] = query(db, "SELECT msg_status(?) AS json", ID.test(id) ? id : null);
  const found = JSON.parse(json);
  if (found?.result_type === "blob") found.result = Buffer.from(found.result.$binary, "base64");
  if (found?.result_type === "integer" && !Number.isSafeInteger(found.result)) {
    found.result = query(db, "SELECT ? ->> 'result' AS exact", json)[0].exact;
  }
  return found;
}

/**
 * This polls, so that a server can wait for many results without a thread for each.
 * @type {typeof import("./index.js").result}
 */
async function result(db, id, timeoutMs) {
  const limitMs = timeoutMs === undefined ? Infinity : milliseconds(db, "timeoutMs", timeoutMs);
  const deadline = performance.now() + limitMs;
  for (let pauseMs = 1; ; pauseMs = Math.min(2 * pauseMs, MAX_POLL_MS)) {
    const leftMs = deadline - performance.now();
    let found;
    try {
      found = status(db, id);
    } catch (error) {
      if (!isTemporary(error) || leftMs <= 0) throw error;
    }
    if (found?.state === "done" && found.truncated) throw new ResultTruncated(id, found);
    if (found?.state === "done") return found.result;
    if (found?.state === "dead") throw new JobFailed(id, found);
    if (found?.state === "cancelled") throw new JobCancelled(id, found);
    if (leftMs <= 0 || (found === null && timeoutMs === undefined)) {
      const message = found
        ? `Job ${id} is still ${found.state} after ${limitMs} ms.`
        : `Job ${id} is unknown. A finished job is known only while a policy's keep_ms keeps it.`;
      throw Object.assign(new Error(message), { code: "MSG_TIMEOUT" });
    }
    await sleep(Math.min(pauseMs, leftMs));
  }
}

/** @type {typeof import("./index.js").cancel} */
function cancel(db, id) {
  return ID.test(id) && Boolean(query(db, "SELECT msg_cancel(?) AS cancelled", id)[0].cancelled);
}

module.exports = { cancel, JobCancelled, JobFailed, result, ResultTruncated, status };
