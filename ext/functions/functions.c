#include "ext/functions/functions.h"

#include <stdio.h>

#include "ext/connection/frame.h"
#include "ext/connection/state.h"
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
  DIRECT = SQLITE_DIRECTONLY /* a hostile schema must not consume, block or reconfigure */
};

static const msg_function FUNCTIONS[] = {
    {"msg_open", 0, 2, DIRECT, 0, msg_run_open},
    {"msg_close", 0, 1, DIRECT, 0, msg_run_close},
    {"msg_node_serial", 0, 0, 0, 0, msg_run_node_serial},
    {"msg_config", 1, 2, DIRECT, 0, msg_run_config},
    {"msg_version", 0, 0, 0, 0, msg_run_version},
    {"msg_doctor", 0, 0, GIVES_JSON, 0, msg_run_doctor},
    {"msg_create_tables", 0, 0, DIRECT | GIVES_JSON, 0, msg_run_create_tables},
    {"msg_send", 2, 3, TAKES_VALUE, MSG_VERB_SEND, msg_run_send},
    {"msg_enqueue", 2, 3, TAKES_VALUE, MSG_VERB_ENQUEUE, msg_run_send},
    {"msg_duplicate_of", 2, 2, 0, MSG_VERB_ENQUEUE, msg_run_duplicate_of},
    {"msg_request", 3, 4, DIRECT | TAKES_VALUE | GIVES_JSON, MSG_VERB_REQUEST, msg_run_request},
    {"msg_reply", 2, 3, TAKES_VALUE, MSG_VERB_REPLY, msg_run_reply},
    {"msg_await", 0, 3, DIRECT | GIVES_JSON, 0, msg_run_await},
    {"msg_claim", 1, 4, DIRECT | GIVES_JSON, 0, msg_run_claim},
    {"msg_ack", 1, 2, 0, MSG_SETTLE_ACK, msg_run_ack},
    {"msg_ack_results", -1, -1, TAKES_VALUE, MSG_SETTLE_ACK, msg_run_ack_results},
    {"msg_release", 1, 4, 0, MSG_SETTLE_RELEASE, msg_run_release},
    {"msg_extend", 2, 5, 0, MSG_SETTLE_EXTEND, msg_run_extend},
    {"msg_reject", 2, 4, 0, MSG_SETTLE_REJECT, msg_run_reject},
    {"msg_retry", 2, 4, 0, MSG_SETTLE_RELEASE, msg_run_retry},
    {"msg_snooze", 2, 3, 0, MSG_SETTLE_RELEASE, msg_run_snooze},
    {"msg_claim_timeout", 3, 4, DIRECT, 0, msg_run_claim_timeout},
    {"msg_claim_state", 2, 2, DIRECT, 0, msg_run_claim_state},
    {"msg_progress", 3, 3, DIRECT | TAKES_VALUE, 0, msg_run_progress},
    {"msg_duration_ms", 1, 1, 0, 0, msg_run_duration_ms},
    {"msg_status", 1, 1, GIVES_JSON, 0, msg_run_status},
    {"msg_status", 2, 2, DIRECT | GIVES_JSON, 0, msg_run_status},
    {"msg_cancel", 1, 1, 0, 0, msg_run_cancel},
    {"msg_work", 2, 3, DIRECT, 0, msg_run_work},
    {"msg_serve", 2, 3, DIRECT, 0, msg_run_serve},
    {"msg_check_locks", 0, 0, DIRECT, 0, msg_run_check_locks},
    {"msg_yield_ms", 1, 1, DIRECT, 0, msg_run_yield_ms},
    {"msg_answers", 1, 3, DIRECT | GIVES_JSON, 0, msg_run_answers},
    {"msg_listen", 1, 2, 0, 0, msg_run_listen},
    {"msg_unlisten", 1, 1, 0, 0, msg_run_unlisten},
    {"msg_pause", 1, 1, 0, 0, msg_run_pause},
    {"msg_resume", 1, 1, 0, 0, msg_run_resume},
    {"msg_pause_topic", 1, 1, DIRECT | GIVES_JSON, true, msg_run_pause_topic},
    {"msg_resume_topic", 1, 1, DIRECT | GIVES_JSON, false, msg_run_pause_topic},
    {"msg_purge", 1, 1, DIRECT, 0, msg_run_purge},
    {"msg_redrive", 1, 1, DIRECT, 0, msg_run_redrive},
    {"msg_policy", 1, 2, 0, 0, msg_run_policy},
    {"msg_topic_matches", 2, 2, 0, 0, msg_run_topic_matches},
    {"msg_cache_invalidate", 1, 2, TAKES_VALUE, 0, msg_run_cache_invalidate},
    {"msg_cache_register", 3, 3, DIRECT, 0, msg_run_cache_register},
    {"msg_cache_unregister", 1, 1, DIRECT, 0, msg_run_cache_unregister},
    {"msg_cache_sync", 0, 1, DIRECT, 0, msg_run_cache_sync},
    {"msg_flush", 0, 1, DIRECT, 0, msg_run_flush},
    {"msg_ping", 0, 0, DIRECT, 0, msg_run_ping},
    {"msg_lock", 2, 3, DIRECT, 0, msg_run_lock},
    {"msg_unlock", 1, 1, DIRECT, 0, msg_run_unlock},
    {"msg_schedule_next", 1, 2, 0, 0, msg_run_schedule_next},
};

static void run(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  const msg_registration *r = sqlite3_user_data(ctx);
  const msg_function *function = r->def;
  msg_connection *c = r->c;
  msg_frame frame = msg_frame_enter(c);
  msg_invocation in = {ctx, c, argc, argv, function->name, function->verb};
  msg_err err;
  msg_err_init(&err);
  int rc =
      ++c->depth <= DEPTH_MAX
          ? function->run(&in, &err)
          : msg_err_set(&err, MSG_MISUSE,
                        "%s: called from within itself %d times: look for a trigger that calls it "
                        "on a table of the messages",
                        in.name, DEPTH_MAX);
  c->depth--;
  if (rc != MSG_OK) {
    err.rc = rc;
    msg_result_error(ctx, &err);
  }
  msg_frame_leave(&frame);
  if (!c->owner_up) /* Nothing would finalize the cached statements before sqlite3_close. */
    msg_connection_drop_kept(c);
}

static int register_arity(msg_connection *c, const msg_function *f, int argc) {
  int flags = f->flags;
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
  for (size_t i = 0; rc == SQLITE_OK && i < n; i++)
    for (int argc = functions[i].lo; rc == SQLITE_OK && argc <= functions[i].hi; argc++)
      rc = register_arity(c, &functions[i], argc);
  return rc;
}

int msg_functions_register(msg_connection *c) {
  return msg_functions_add(c, FUNCTIONS, sizeof FUNCTIONS / sizeof FUNCTIONS[0]);
}
