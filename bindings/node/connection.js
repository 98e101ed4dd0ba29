// Loading the extension, and converting between JavaScript and SQL values.
"use strict";
const fs = require("node:fs");
const { LIBRARY } = require("./library.js");
/** @typedef {import("./index.js").Database} Database */

/**
 * The targets that load() opened. SQL cannot tell them, because they may hold a password.
 * @type {WeakMap<Database, string | null>}
 */
const targets = new WeakMap();
/** @type {WeakMap<Database, Map<string, any>>} */
const statements = new WeakMap();

/** @type {typeof import("./index.js").getLoadablePath} */
function getLoadablePath() {
  if (!fs.existsSync(LIBRARY)) {
    throw new Error(
      "sqlite-msg has not been compiled for this platform. " +
        "Allow its install script and run `npm rebuild sqlite-msg`.",
    );
  }
  return LIBRARY;
}

/** @type {typeof import("./index.js").load} */
function load(db, target, settings) {
  db.loadExtension(getLoadablePath());
  if (target || settings) {
    query(db, "SELECT msg_open(?, ?)", target ?? null, encodeOptions(settings));
    targets.set(db, target ?? null);
  }
}

/**
 * Runs a statement to its end. Integers keep their type and all their digits in both directions.
 * @param {Database} db
 * @param {string} sql
 * @param {unknown[]} parameters
 * @returns {any[]}
 */
function query(db, sql, ...parameters) {
  const prepared = statements.get(db) ?? new Map();
  statements.set(db, prepared);
  if (!prepared.has(sql)) prepared.set(sql, db.prepare(sql).safeIntegers());
  const statement = prepared.get(sql);
  const bound = parameters.map((p) => (Number.isSafeInteger(p) ? BigInt(Number(p)) : p));
  if (!statement.reader) {
    statement.run(bound);
    return [];
  }
  const rows = statement.all(bound);
  for (const row of rows) {
    for (const [name, value] of Object.entries(row)) {
      if (typeof value === "bigint" && Number.isSafeInteger(Number(value))) row[name] = Number(value);
    }
  }
  return rows;
}

/**
 * Returns options as the JSON that the extension reads.
 * @param {Record<string, unknown>} [options]
 */
function encodeOptions(options = {}) {
  if (typeof options !== "object") throw new TypeError("The options must be an object.");
  const entries = Object.entries(options ?? {}).map(([name, given]) => {
    const value = given instanceof Date ? given.getTime() : given;
    // JSON.stringify would write null, which means that the option is not set.
    if (typeof value === "number" && !Number.isFinite(value)) {
      throw new RangeError(`The option ${name} is ${given}. Give it a finite value.`);
    }
    const sqlName = name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    return [sqlName, typeof value === "bigint" ? String(value) : value];
  });
  return JSON.stringify(Object.fromEntries(entries));
}

/**
 * Lists the connection's databases. Each has the filename by which a second connection may open it,
 * or else the extension's reason for a refusal.
 * @param {Database} db
 * @returns {Array<{name: string, file: string, filename?: string, refusal?: string}>}
 */
function filesOf(db) {
  return query(db, "PRAGMA database_list").map(({ name, file }) => {
    const [{ json }] = query(db, "SELECT msg_file(?) AS json", name);
    return { name, file, ...JSON.parse(json) };
  });
}

/**
 * Identifies the connection's store, and says why no second connection can reach it, if none can.
 * @param {Database} db
 * @returns {{id: number, refusal?: string}}
 */
function storeOf(db, files = filesOf(db)) {
  const [row] = query(db, "SELECT store_id, store FROM msg_cursors WHERE is_current");
  if (row.store === ":memory:") return { id: row.store_id, refusal: "the database is in memory" };
  return { id: row.store_id, refusal: files.find(({ file }) => file === row.store)?.refusal };
}

module.exports = { encodeOptions, filesOf, getLoadablePath, load, query, storeOf, targets };
