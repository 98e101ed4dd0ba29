#include "ext/functions/functions.h"

#include <string.h>

#include "ext/connection/frame.h"
#include "ext/connection/state.h"
#include "ext/functions/call_check.h"
#include "ext/host/values.h"

/* The header may be older than the host: the flag is asked for by number. */
#ifndef SQLITE_RESULT_SUBTYPE
#define SQLITE_RESULT_SUBTYPE 0x001000000
#endif
#define RESULT_SUBTYPE_SINCE 3045000

/* Verbs inside verbs, by triggers of the schema: more is a circle, which would end in the stack. */
#define DEPTH_MAX 16

enum {
  TAKES_VALUE = SQLITE_SUBTYPE,
  GIVES_JSON = SQLITE_RESULT_SUBTYPE,
  ACTS = 0x40000000, /* It sends, receives, settles or edits. SQLite does not get this flag. */
  SENDS = ACTS | 0x20000000, /* It does not get this one either. */
  INTERNAL = MSG_FUNCTION_INTERNAL,
  PURE = SQLITE_INNOCUOUS,   /* It reads only its arguments, so an untrusted schema may call it. */
  DIRECT = SQLITE_DIRECTONLY /* a hostile schema must not consume, block or reconfigure */
};

static const msg_function FUNCTIONS[] = {
    {"msg_open", 0, 3, DIRECT, 0, msg_run_open, "msg_open([target [, options [, announce]]])",
     "Opens a node on 'local' or 'mongodb://...', and returns its sender id."},
    {"msg_close", 0, 1, DIRECT, 0, msg_run_close, "msg_close([node])",
     "Closes a node, by default the current one."},
    {"msg_node_serial", 0, 0, INTERNAL, 0, msg_run_node_serial, "msg_node_serial()",
     "Returns a number that changes whenever another node becomes the current one."},
    {"msg_config", 1, 2, DIRECT, 0, msg_run_config, "msg_config(key [, value])",
     "Reads or changes a setting of the current node."},
    {"msg_version", 0, 0, PURE, 0, msg_run_version, "msg_version()",
     "Returns the version of the extension."},
    {"msg_doctor", 0, 0, GIVES_JSON, 0, msg_run_doctor, "msg_doctor()",
     "Returns the table msg_doctor as JSON."},
    {"msg_create_tables", 0, 0, DIRECT | GIVES_JSON, 0, msg_run_create_tables,
     "msg_create_tables()",
     "Creates the node's missing tables in the file, and returns the names of all."},
    {"msg_send", 2, 3, SENDS | TAKES_VALUE, MSG_VERB_SEND, msg_run_send,
     "msg_send(topic, value [, options])",
     "Broadcasts a message to every listener, and returns its id."},
    {"msg_enqueue", 2, 3, SENDS | TAKES_VALUE, MSG_VERB_ENQUEUE, msg_run_send,
     "msg_enqueue(topic, value [, options])", "Adds a job for one worker, and returns its id."},
    {"msg_duplicate_of", 2, 2, 0, MSG_VERB_ENQUEUE, msg_run_duplicate_of,
     "msg_duplicate_of(topic, options)",
     "Returns the id of an earlier job with the key in the options, or NULL."},
    {"msg_call", 3, 4, SENDS | DIRECT | TAKES_VALUE | GIVES_JSON, MSG_VERB_CALL, msg_run_call,
     "msg_call(topic, value, timeout_ms [, options])",
     "Calls one responder and returns its answer, or fails with REMOTE or NO_ANSWER."},
    {"msg_request", 3, 4, SENDS | DIRECT | TAKES_VALUE | GIVES_JSON, MSG_VERB_REQUEST,
     msg_run_request, "msg_request(topic, value, timeout_ms [, options])",
     "Sends a request, and returns the first answer or NULL, or fails with REMOTE."},
    {"msg_reply", 2, 3, SENDS | TAKES_VALUE, MSG_VERB_REPLY, msg_run_reply,
     "msg_reply(id, value [, options])", "Answers a message, and returns the id of the answer."},
    {"msg_await", 0, 3, ACTS | DIRECT | GIVES_JSON, 0, msg_run_await,
     "msg_await([topic [, timeout_ms [, max]]])",
     "Waits for a broadcast or direct message, and returns it as JSON, or NULL."},
    {"msg_claim", 1, 4, ACTS | DIRECT | GIVES_JSON, 0, msg_run_claim,
     "msg_claim(topic [, count [, lease_ms [, wait_ms]]])",
     "Leases a job, and returns it as JSON with its token, or NULL."},
    {"msg_ack", 1, 2, ACTS, MSG_SETTLE_ACK, msg_run_ack, "msg_ack(id [, token])",
     "Finishes a claimed job. If its lease is lost, returns 0 or fails a transaction."},
    {"msg_ack_results", -1, -1, INTERNAL | ACTS | TAKES_VALUE, MSG_SETTLE_ACK, msg_run_ack_results,
     "msg_ack_results(id, token, result, ...)",
     "Finishes one claimed job or an array of them, with one result for each."},
    {"msg_release", 1, 4, ACTS, MSG_SETTLE_RELEASE, msg_run_release,
     "msg_release(id [, token [, delay_ms [, refund]]])",
     "Gives a claimed job back. If refund is 1, the attempt does not count."},
    {"msg_extend", 2, 4, ACTS, MSG_SETTLE_EXTEND, msg_run_extend,
     "msg_extend(id, lease_ms [, token [, options]])",
     "Lets the lease of a claimed job end lease_ms from now."},
    {"msg_reject", 2, 4, ACTS, MSG_SETTLE_REJECT, msg_run_reject,
     "msg_reject(id, reason [, token [, detail]])", "Makes a claimed job a dead letter."},
    {"msg_retry", 2, 4, ACTS, MSG_SETTLE_RELEASE, msg_run_retry,
     "msg_retry(id, error [, token [, detail]])",
     "Fails a claimed job, which returns after a backoff if it has attempts left."},
    {"msg_snooze", 2, 6, ACTS, MSG_SETTLE_RELEASE, msg_run_snooze,
     "msg_snooze(id, delay_ms [, token [, unknown_task [, signal [, sleep]]]])",
     "Postpones a claimed job without counting the attempt."},
    {"msg_claim_timeout", 3, 4, DIRECT, 0, msg_run_claim_timeout,
     "msg_claim_timeout(id, token, timeout_ms [, elapsed_ms])",
     "Limits how long the extension renews a claim."},
    {"msg_claim_finish", 2, 3, INTERNAL | DIRECT, 0, msg_run_claim_finish,
     "msg_claim_finish(id, token [, result])",
     "Lets the extension acknowledge a finished job if its worker is late with that."},
    {"msg_claim_pause", 3, 3, INTERNAL | DIRECT, 0, msg_run_claim_pause,
     "msg_claim_pause(id, token, paused)", "Begins or ends a pause of a claim's timer."},
    {"msg_postpone_ms", 2, 2, INTERNAL | DIRECT, 0, msg_run_postpone_ms,
     "msg_postpone_ms(id, attempt)",
     "Returns how long a busy worker may snooze a job that has to run alone."},
    {"msg_claim_state", 2, 2, DIRECT, 0, msg_run_claim_state, "msg_claim_state(id, token)",
     "Returns the state of a claim: held, timed_out, cancelled or lost."},
    {"msg_completion_state", 2, 3, INTERNAL | DIRECT, 0, msg_run_completion_state,
     "msg_completion_state(id, token [, forget])",
     "Returns pending or committed for a claim that the action complete has settled."},
    {"msg_progress", 3, 3, DIRECT | TAKES_VALUE, 0, msg_run_progress,
     "msg_progress(id, token, value)",
     "Reports the progress of a renewed claim, which msg_status shows."},
    {"msg_duration_ms", 1, 1, INTERNAL | PURE, 0, msg_run_duration_ms, "msg_duration_ms(value)",
     "Converts a duration such as '1m30s' to milliseconds."},
    {"msg_status", 1, 1, GIVES_JSON, 0, msg_run_status, "msg_status(id [, timeout_ms])",
     "Returns a job's state, result and error as JSON. With a timeout, awaits its end."},
    {"msg_status", 2, 2, DIRECT | GIVES_JSON, 0, msg_run_status, NULL, NULL},
    {"msg_attempt_state", 2, 2, INTERNAL, 0, msg_run_attempt_state,
     "msg_attempt_state(id, attempt)",
     "Returns the state in which an attempt has left its job, such as delayed or dead."},
    {"msg_cancel", 1, 1, ACTS, 0, msg_run_cancel, "msg_cancel(id)",
     "Cancels an unfinished job. Returns 0 if there is none with this id."},
    {"msg_signal", 2, 3, ACTS | TAKES_VALUE, 0, msg_run_signal, "msg_signal(id, name [, value])",
     "Sends a signal. Returns 0 if the job has gone, or has another value for it."},
    {"msg_work", 2, 3, ACTS | DIRECT, 0, msg_run_work, "msg_work(topic, sql [, options])",
     "Runs the SQL for each job, with parameters such as :id and :value."},
    {"msg_serve", 2, 3, ACTS | DIRECT, 0, msg_run_serve, "msg_serve(topic, sql [, options])",
     "Answers each call or request with the result of the SQL."},
    {"msg_check_locks", 0, 0, INTERNAL | DIRECT, 0, msg_run_check_locks, "msg_check_locks()",
     "Fails if it finds that this process has lost its locks on a WAL file."},
    {"msg_connection_state", 0, 0, DIRECT | GIVES_JSON, 0, msg_run_connection_state,
     "msg_connection_state()",
     "Returns as JSON whether the connection has a transaction or statements open."},
    {"msg_write_transaction", 1, 1, INTERNAL | DIRECT, 0, msg_run_write_transaction,
     "msg_write_transaction(serial)",
     "Tells whether another connection of this process holds the write lock."},
    {"msg_wake", 1, 1, DIRECT, 0, msg_run_wake, "msg_wake(serial)",
     "Ends the current or next wait of another connection of this process."},
    {"msg_file_fault", 1, 1, INTERNAL | DIRECT, 0, msg_run_file_fault,
     "msg_file_fault(result_code)",
     "Tells whether the queue's file is as full, damaged or read-only as a code says."},
    {"msg_disk_full", 0, 0, INTERNAL | DIRECT, 0, msg_run_disk_full, "msg_disk_full()",
     "Tells whether the disk of the main file or of the queue's file is full."},
    {"msg_yield_ms", 1, 1, DIRECT, 0, msg_run_yield_ms, "msg_yield_ms(busy_ms)",
     "Returns how long a worker loop should leave the write lock to others."},
    {"msg_answers", 1, 3, ACTS | DIRECT | GIVES_JSON, 0, msg_run_answers,
     "msg_answers(id [, timeout_ms [, max]])",
     "Returns the next answer to an earlier send or NULL, or fails with REMOTE."},
    {"msg_listen", 1, 2, ACTS, 0, msg_run_listen, "msg_listen(topic [, options])",
     "Makes this node a listener of the broadcasts of a topic or pattern."},
    {"msg_unlisten", 1, 1, ACTS, 0, msg_run_unlisten, "msg_unlisten(topic)",
     "Stops this node from listening to a topic or pattern."},
    {"msg_pause_topic", 1, 1, ACTS | DIRECT | GIVES_JSON, true, msg_run_pause_topic,
     "msg_pause_topic(topic)",
     "Stops all workers from claiming a topic or pattern, and keeps its limits."},
    {"msg_resume_topic", 1, 1, ACTS | DIRECT | GIVES_JSON, false, msg_run_pause_topic,
     "msg_resume_topic(topic)", "Ends the pause of this topic or pattern. Other pauses stay."},
    {"msg_task_retries", 1, 1, INTERNAL | DIRECT, 0, msg_run_task_retries,
     "msg_task_retries(tasks)",
     "Stores the max_attempts and backoff that the code of each task declares."},
    {"msg_task_history", 1, 1, INTERNAL | DIRECT, 0, msg_run_task_history,
     "msg_task_history(topics)",
     "Keeps the runs of tasks for seven days, unless a policy gives them a keep_ms."},
    {"msg_safe_updates", 0, 1, DIRECT, 0, msg_run_safe_updates, "msg_safe_updates([on])",
     "Refuses an UPDATE or DELETE of messages that has no condition."},
    {"msg_purge", 1, 1, ACTS | DIRECT, 0, msg_run_purge, "msg_purge(topic)",
     "Removes all unclaimed messages of a topic, both waiting jobs and dead letters."},
    {"msg_redrive", 1, 1, ACTS | DIRECT, 0, msg_run_redrive, "msg_redrive(topic)",
     "Makes the dead letters of a topic ready again, and returns their number."},
    {"msg_policy", 1, 3, 0, 0, msg_run_policy, "msg_policy(topic [, column [, node]])",
     "Returns a topic's most specific policy, or the value in force for one column."},
    {"msg_topic_matches", 2, 2, PURE, 0, msg_run_topic_matches, "msg_topic_matches(pattern, topic)",
     "Returns 1 if the name or pattern selects the topic, or else 0."},
    {"msg_contains", 2, 2, SQLITE_DETERMINISTIC | PURE, 0, msg_run_contains,
     "msg_contains(value, json)",
     "Returns 1 if the value is JSON that contains the object, or else 0."},
    {"msg_skip_reason", 3, 3, PURE, 0, msg_run_skip_reason,
     "msg_skip_reason(event_topic, patterns, former_patterns)",
     "Returns why a subscriber skips the job of a former pattern, or NULL."},
    {"msg_cache_invalidate", 1, 2, ACTS | TAKES_VALUE, 0, msg_run_cache_invalidate,
     "msg_cache_invalidate(type [, ids])",
     "Tells other nodes that their cached rows of this type are outdated."},
    {"msg_cache_register", 3, 3, DIRECT, 0, msg_run_cache_register,
     "msg_cache_register(type, table, key_column)",
     "Makes your table a cache, from which msg_cache_sync deletes outdated rows."},
    {"msg_cache_unregister", 1, 1, DIRECT, 0, msg_run_cache_unregister,
     "msg_cache_unregister(type)", "Stops treating the tables of this type as caches."},
    {"msg_cache_sync", 0, 1, ACTS | DIRECT, 0, msg_run_cache_sync, "msg_cache_sync([timeout_ms])",
     "Deletes the cached rows that other nodes have invalidated."},
    {"msg_flush", 0, 1, DIRECT, 0, msg_run_flush, "msg_flush([timeout_ms])",
     "Delivers the outbox and the concurrent sends, and returns how many remain."},
    {"msg_defer_commits", 1, 1, DIRECT, 0, msg_run_defer_commits, "msg_defer_commits(on)",
     "Allows or forbids the commits of this process to return before their delivery."},
    {"msg_ping", 0, 0, DIRECT, 0, msg_run_ping, "msg_ping()",
     "Returns 1 if the server answers or the store is local, and fails otherwise."},
    {"msg_lock", 2, 3, ACTS | DIRECT, 0, msg_run_lock, "msg_lock(name, lease_ms [, wait_ms])",
     "Takes or renews a named lock, and returns its fencing number, or NULL."},
    {"msg_unlock", 1, 1, ACTS | DIRECT, 0, msg_run_unlock, "msg_unlock(name)",
     "Frees a named lock, and returns whether this connection held it."},
    {"msg_schedule_next", 1, 2, 0, 0, msg_run_schedule_next,
     "msg_schedule_next(schedule [, start_at])",
     "Returns the next tick of a schedule, in milliseconds since 1970."},
};

msg_side_effect msg_function_side_effect(const char *call) {
  const size_t length = strcspn(call, "(");
  for (const msg_function *f = FUNCTIONS; f < FUNCTIONS + sizeof FUNCTIONS / sizeof *f; f++)
    if ((f->flags & ACTS) && strncmp(f->name, call, length) == 0 && !f->name[length])
      return (msg_side_effect){f->name, .sends = (f->flags & SENDS) == SENDS};
  return (msg_side_effect){};
}

static int check_and_run(const msg_function *function, msg_invocation *in, msg_err *err) {
  if (in->c->depth > DEPTH_MAX)
    return msg_err_set(err, MSG_MISUSE,
                       "%s: called from within itself %d times: look for a trigger that calls it "
                       "on a table of the messages",
                       in->name, DEPTH_MAX);
  int rc = function->flags & ACTS
               ? msg_call_check(in->c, msg_function_side_effect, (msg_receiver){0}, err)
               : MSG_OK;
  return rc == MSG_OK ? function->run(in, err) : rc;
}

static void run(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  const msg_registration *r = sqlite3_user_data(ctx);
  const msg_function *function = r->def;
  msg_connection *c = r->c;
  msg_frame frame = msg_frame_enter(c);
  msg_invocation in = {ctx, c, argc, argv, function->name, function->verb};
  msg_err err;
  msg_err_init(&err);
  c->depth++;
  int rc = check_and_run(function, &in, &err);
  c->depth--;
  if (rc != MSG_OK) {
    msg_nested_note_failure(c, rc, &err);
    msg_result_error(ctx, &err);
  }
  msg_frame_leave(&frame);
  if (!c->owner_up) /* Nothing would finalize the cached statements before sqlite3_close. */
    msg_connection_drop_kept(c);
}

static int register_arity(msg_connection *c, const msg_function *f, int argc) {
  int flags = f->flags & ~(SENDS | INTERNAL);
  if (sqlite3_libversion_number() < RESULT_SUBTYPE_SINCE)
    flags &= ~SQLITE_RESULT_SUBTYPE;
  msg_registration *r = msg_registration_new(c, f);
  if (!r)
    return SQLITE_NOMEM;
  return sqlite3_create_function_v2(msg_connection_db(c), f->name, argc, SQLITE_UTF8 | flags, r,
                                    run, NULL, NULL, msg_registration_free);
}

int msg_functions_add(msg_connection *c, const msg_function *functions, size_t n) {
  int rc = SQLITE_OK;
  for (const msg_function *f = functions; rc == SQLITE_OK && f < functions + n; f++) {
    rc = msg_connection_add_help(c, (msg_help){"function", f->name, f->usage, f->summary,
                                               f->flags & INTERNAL, f->flags & PURE});
    for (int argc = f->lo; rc == SQLITE_OK && argc <= f->hi; argc++)
      rc = register_arity(c, f, argc);
  }
  return rc;
}

int msg_functions_register(msg_connection *c) {
  return msg_functions_add(c, FUNCTIONS, sizeof FUNCTIONS / sizeof FUNCTIONS[0]);
}
