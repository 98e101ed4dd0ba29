// The public interface, which index.d.ts documents.
"use strict";
require("./library.js"); // This comes first, because it explains why a bundle cannot work.
const { call, RemoteError } = require("./call.js");
const { StepFailed } = require("./caught.js");
const { getLoadablePath, load } = require("./connection.js");
const { lock, schedule, unlock, unschedule } = require("./coordination.js");
const { Reject, Snooze } = require("./handler.js");
const { listen } = require("./listener.js");
const { enqueue, enqueueMany, reply, send } = require("./messages.js");
const { enqueueStatement, signalStatement } = require("./statement.js");
const { cancel, JobCancelled, JobFailed, result, ResultLost, ResultTruncated, signal, status } = require("./status.js");
const { defineResponder, defineSubscriber, defineTask } = require("./task.js");
const { serve, work, Worker } = require("./worker.js");

module.exports = {
  serve,
  Reject,
  Snooze,
  work,
  getLoadablePath,
  load,
  enqueue,
  enqueueMany,
  enqueueStatement,
  reply,
  send,
  Worker,
  defineTask,
  lock,
  unlock,
  schedule,
  unschedule,
  status,
  result,
  cancel,
  signal,
  signalStatement,
  JobFailed,
  JobCancelled,
  ResultLost,
  ResultTruncated,
  StepFailed,
  listen,
  call,
  RemoteError,
  defineResponder,
  defineSubscriber,
};
