// Gives the tests one way to use the driver that $MSG_DRIVER names. The default is better-sqlite3.
"use strict";

const DRIVERS = {
  "better-sqlite3": () => ({
    Database: require("better-sqlite3"),
    inTransaction: (db) => db.inTransaction,
  }),
  "node:sqlite": () => ({
    Database: require("node:sqlite").DatabaseSync,
    options: { allowExtension: true },
    unusualOptions: { allowExtension: true, readBigInts: true, returnArrays: true },
    inTransaction: (db) => db.isTransaction,
  }),
  "bun:sqlite": () => {
    const { Database, constants } = require("bun:sqlite");
    return {
      Database,
      options: constants.SQLITE_OPEN_READWRITE | constants.SQLITE_OPEN_CREATE | constants.SQLITE_OPEN_URI,
      unusualOptions: { strict: true, safeIntegers: true },
      inTransaction: (db) => db.inTransaction,
    };
  },
};
// node:sqlite gives SQLite's result codes as numbers.
const CODES = { 5: "SQLITE_BUSY", 8: "SQLITE_READONLY", 13: "SQLITE_FULL", 19: "SQLITE_CONSTRAINT" };

const name = process.env.MSG_DRIVER ?? "better-sqlite3";
const driver = DRIVERS[name]();

module.exports = {
  ...driver,
  name,
  open: (file, options = driver.options) => new driver.Database(file, options),
  codeOf: (error) => CODES[error.errcode & 0xff] ?? error.code,
};
