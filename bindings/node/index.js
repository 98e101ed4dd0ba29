// The public interface, which index.d.ts documents.
"use strict";
const { getLoadablePath, load } = require("./connection.js");
const { enqueue, enqueueMany, reply, request, send } = require("./messages.js");
const { Worker } = require("./worker.js");

module.exports = { getLoadablePath, load, enqueue, enqueueMany, reply, request, send, Worker };
