/* functions.h - the scalar functions: one row of functions.c each, run through one door. */
#ifndef MSG_EXT_FUNCTIONS_H
#define MSG_EXT_FUNCTIONS_H

#include "ext/functions/lost_rows.h"
#include "ext/transaction/calls.h"

/* One evaluation. All borrowed for its length. */
typedef struct msg_invocation {
  sqlite3_context *ctx;
  msg_connection *c;
  int argc;
  sqlite3_value **argv;
  const char *name; /* "msg_send": begins texts about arguments */
  int verb;         /* enum msg_verb or msg_settle_verb of functions that share their code */
} msg_invocation;

/** Sets the result on MSG_OK; any other code is reported as the error in *err. */
typedef int (*msg_function_run)(msg_invocation *in, msg_err *err);

enum { MSG_FUNCTION_INTERNAL = 0x10000000 }; /* This flag is for msg_help, and not for SQLite. */

typedef struct msg_function {
  const char *name;
  int lo, hi; /* arguments */
  int flags;
  int verb;
  msg_function_run run;
  const char *usage, *summary; /* msg_help shows these. A further row of a name has none. */
} msg_function;

/** This is the msg_side_effect_lookup of call_check.h. */
msg_side_effect msg_function_side_effect(const char *call);

/* open.c */
int msg_run_open(msg_invocation *in, msg_err *err);
int msg_run_close(msg_invocation *in, msg_err *err);
int msg_run_node_serial(msg_invocation *in, msg_err *err);
int msg_run_config(msg_invocation *in, msg_err *err);
int msg_run_version(msg_invocation *in, msg_err *err);
/* connection_state.c */
int msg_run_connection_state(msg_invocation *in, msg_err *err);
int msg_run_write_transaction(msg_invocation *in, msg_err *err);
int msg_run_wake(msg_invocation *in, msg_err *err);
/* contains.c */
int msg_run_contains(msg_invocation *in, msg_err *err);
/** Reads the second argument of msg_contains. *object points into *text, which the caller clears in
 *  any case, and which borrows from an argument of the type text. Errors: MSG_INVALID. */
int msg_contains_read_object(msg_connection *c, sqlite3_value *arg, msg_value *text,
                             const char **object, msg_err *err);
/* safe_updates.c */
int msg_run_safe_updates(msg_invocation *in, msg_err *err);
/* file_fault.c */
int msg_run_file_fault(msg_invocation *in, msg_err *err);
int msg_run_disk_full(msg_invocation *in, msg_err *err);
/* create_tables.c */
int msg_run_create_tables(msg_invocation *in, msg_err *err);
/* doctor.c */
int msg_run_doctor(msg_invocation *in, msg_err *err);
/* send.c: verb is an enum msg_verb */
int msg_run_send(msg_invocation *in, msg_err *err);
int msg_run_duplicate_of(msg_invocation *in, msg_err *err);
int msg_run_reply(msg_invocation *in, msg_err *err);
int msg_run_call(msg_invocation *in, msg_err *err);
int msg_run_request(msg_invocation *in, msg_err *err);
/* cache.c */
int msg_run_cache_invalidate(msg_invocation *in, msg_err *err);
int msg_run_cache_register(msg_invocation *in, msg_err *err);
int msg_run_cache_unregister(msg_invocation *in, msg_err *err);
int msg_run_cache_sync(msg_invocation *in, msg_err *err);
/* coordination.c */
int msg_run_lock(msg_invocation *in, msg_err *err);
int msg_run_unlock(msg_invocation *in, msg_err *err);
int msg_run_schedule_next(msg_invocation *in, msg_err *err);
/* flush.c */
int msg_run_flush(msg_invocation *in, msg_err *err);
int msg_run_defer_commits(msg_invocation *in, msg_err *err);
int msg_run_ping(msg_invocation *in, msg_err *err);
/* take.c */
int msg_run_await(msg_invocation *in, msg_err *err);
int msg_run_claim(msg_invocation *in, msg_err *err);
int msg_run_answers(msg_invocation *in, msg_err *err);
/* settle.c */
int msg_run_ack(msg_invocation *in, msg_err *err);
int msg_run_ack_results(msg_invocation *in, msg_err *err);
int msg_run_release(msg_invocation *in, msg_err *err);
int msg_run_extend(msg_invocation *in, msg_err *err);
int msg_run_reject(msg_invocation *in, msg_err *err);
int msg_run_retry(msg_invocation *in, msg_err *err);
int msg_run_snooze(msg_invocation *in, msg_err *err);
/* claim_state.c */
int msg_run_claim_timeout(msg_invocation *in, msg_err *err);
int msg_run_claim_finish(msg_invocation *in, msg_err *err);
int msg_run_claim_pause(msg_invocation *in, msg_err *err);
int msg_run_postpone_ms(msg_invocation *in, msg_err *err);
int msg_run_claim_state(msg_invocation *in, msg_err *err);
int msg_run_completion_state(msg_invocation *in, msg_err *err);
int msg_run_progress(msg_invocation *in, msg_err *err);
int msg_run_duration_ms(msg_invocation *in, msg_err *err);
/* job_status.c */
int msg_run_status(msg_invocation *in, msg_err *err);
int msg_run_attempt_state(msg_invocation *in, msg_err *err);
int msg_run_signal(msg_invocation *in, msg_err *err);
int msg_run_cancel(msg_invocation *in, msg_err *err);
/* work.c */
int msg_run_work(msg_invocation *in, msg_err *err);
int msg_run_serve(msg_invocation *in, msg_err *err);
int msg_run_yield_ms(msg_invocation *in, msg_err *err);
/* check_locks.c */
int msg_run_check_locks(msg_invocation *in, msg_err *err);
/** Fails with MSG_MISUSE if a second copy of SQLite has one of the connection's files open, or
 *  if its -shm file was deleted while in use. */
int msg_check_locks(msg_connection *c, msg_err *err);
/* pause_topic.c: verb is true to pause, and false to resume. */
int msg_run_pause_topic(msg_invocation *in, msg_err *err);
/** Makes the nodes of the process read the policies again, once the call's change is final. */
int msg_in_changed_policies(const msg_invocation *in, const msg_opened *o, msg_err *err);
/* task_policies.c */
int msg_run_task_retries(msg_invocation *in, msg_err *err);
int msg_run_task_history(msg_invocation *in, msg_err *err);
/* topics.c */
int msg_run_listen(msg_invocation *in, msg_err *err);
int msg_run_unlisten(msg_invocation *in, msg_err *err);
int msg_run_topic_matches(msg_invocation *in, msg_err *err);
int msg_run_skip_reason(msg_invocation *in, msg_err *err);
int msg_run_purge(msg_invocation *in, msg_err *err);
int msg_run_redrive(msg_invocation *in, msg_err *err);
int msg_run_policy(msg_invocation *in, msg_err *err);

/* ---- for their files: invocation.c ---- */

/** Was argument i given, and not NULL? */
bool msg_in_has(const msg_invocation *in, int i);
/** Text of argument i; `what` names it: "topic". */
int msg_in_text(const msg_invocation *in, int i, const char *what, const char **out, msg_err *err);
/** Integer of argument i; absent or NULL leaves *out alone. */
int msg_in_int(const msg_invocation *in, int i, const char *what, int64_t lo, int64_t hi,
               int64_t *out, msg_err *err);
/** Reads the message id in the first argument. It accepts the id of zeros, which no message has. */
int msg_in_id(const msg_invocation *in, msg_oid *out, msg_err *err);
/** Any value of argument i, borrowed. */
int msg_in_value(const msg_invocation *in, int i, msg_value *out, msg_err *err);

/** Node (NULL: the current one) and call in one. */
int msg_in_call(const msg_invocation *in, const char *node, enum msg_call_kind kind, msg_opened **o,
                msg_call *call, msg_err *err);

/** These describe option i of a function. After the last option, the name is NULL. */
msg_option_help msg_work_option_help(size_t i);
msg_option_help msg_listen_option_help(size_t i);
extern const msg_help msg_extend_renew_help;

/** Registers every scalar function on the connection. Returns an SQLite result code. */
int msg_functions_register(msg_connection *c);
/** Registers a static table of functions from a folder above this one. */
int msg_functions_add(msg_connection *c, const msg_function *functions, size_t n);

#endif
