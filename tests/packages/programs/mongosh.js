// This stands in for `mongosh --port PORT SCRIPT`, which is too large to install for one test. It has the part of the
// shell's API that docs/start/production.md uses, and sends the commands through the program in MSG_HOST_ADMIN.
const { execFileSync } = require("node:child_process");
const { readFileSync } = require("node:fs");
const { parseArgs } = require("node:util");
const { runInNewContext } = require("node:vm");

const { values, positionals } = parseArgs({
  options: { port: { type: "string" }, quiet: { type: "boolean" } },
  allowPositionals: true,
});
let login = "";
let authSource = "";

/**
 * @param {string} name
 * @param {object} command
 */
function run(name, command) {
  const uri = `mongodb://${login}127.0.0.1:${values.port}/${authSource}?directConnection=true`;
  const input = `${name}\t${JSON.stringify(command)}\n`;
  const reply = JSON.parse(execFileSync(String(process.env.MSG_HOST_ADMIN), [uri], { input, encoding: "utf8" }));
  if (reply.error) throw new Error(reply.error.text);
  return reply;
}

/** @param {string} name */
function database(name) {
  return {
    getSiblingDB: database,
    hello: () => run(name, { hello: 1 }),
    /** @param {{ user: string }} options */
    createUser: ({ user, ...options }) => run(name, { createUser: user, ...options }),
    /**
     * @param {string} user
     * @param {string} password
     */
    auth(user, password) {
      login = `${user}:${password}@`;
      authSource = name;
    },
  };
}

runInNewContext(readFileSync(positionals[0], "utf8"), {
  db: database("test"),
  rs: { initiate: (/** @type {object} */ config) => run("admin", { replSetInitiate: config }) },
  sleep: (/** @type {number} */ ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms),
});
