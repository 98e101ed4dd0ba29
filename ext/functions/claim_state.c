/* The functions with which a worker times, follows and reports on a claim made with `renew`. */
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "engine/worker/completions.h"
#include "engine/worker/postponement.h"
#include "ext/connection/state.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "ext/transaction/renewing.h"

static int read_key(const msg_invocation *in, msg_claim_key *key, msg_err *err) {
  int rc = msg_in_id(in, &key->id, err);
  return rc == MSG_OK ? msg_arg_token(in->argv[1], "token", key->token, err) : rc;
}

int msg_run_claim_timeout(msg_invocation *in, msg_err *err) {
  msg_claim_key key;
  int64_t timeout_ms = 0, elapsed_ms = 0;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK ||
      (rc = msg_in_int(in, 2, "timeout_ms", 0, MSG_DURATION_MAX_MS, &timeout_ms, err)) != MSG_OK ||
      (rc = msg_in_int(in, 3, "elapsed_ms", 0, MSG_DURATION_MAX_MS, &elapsed_ms, err)) != MSG_OK)
    return rc;
  sqlite3_result_int(in->ctx, msg_renewal_set_timeout(&key, timeout_ms, elapsed_ms));
  if (timeout_ms == 0 && msg_in_has(in, 2))
    msg_renewal_note(&key, 1, MSG_CLAIM_ABANDONED);
  return MSG_OK;
}

int msg_run_claim_finish(msg_invocation *in, msg_err *err) {
  msg_claim_key key;
  msg_value result = {0};
  int rc = read_key(in, &key, err);
  if (rc == MSG_OK && in->argc > 2 && (rc = msg_value_read(in->argv[2], &result, err)) == MSG_OK)
    rc = msg_run_truncate(&result, MSG_RUN_FIELD_MAX, err);
  if (rc == MSG_OK)
    sqlite3_result_int(in->ctx, msg_renewal_finish(&key, &result));
  msg_value_clear(&result);
  return rc;
}

int msg_run_claim_pause(msg_invocation *in, msg_err *err) {
  msg_claim_key key;
  bool pauses = false;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK || (rc = msg_arg_bool(in->argv[2], "paused", &pauses, err)) != MSG_OK)
    return rc;
  int64_t left_ms = msg_renewal_pause(&key, pauses);
  if (left_ms != MSG_NEVER)
    sqlite3_result_int64(in->ctx, left_ms);
  return MSG_OK;
}

int msg_run_postpone_ms(msg_invocation *in, msg_err *err) {
  msg_oid id;
  int64_t attempt = 0;
  int rc = msg_in_id(in, &id, err);
  if (rc != MSG_OK || (rc = msg_arg_int(in->argv[1], "msg_postpone_ms: attempt", 1, INT32_MAX,
                                        &attempt, err)) != MSG_OK)
    return rc;
  if (msg_postponement_allows(&id, attempt, msg_clock_mono_ms()))
    sqlite3_result_int(in->ctx, MSG_POSTPONE_MS);
  return MSG_OK;
}

/* The store tells only whether a claim that this process does not renew still holds. */
static int read_state(const msg_invocation *in, const msg_claim_key *key, enum msg_claim_state *out,
                      msg_err *err) {
  msg_opened *o;
  msg_call call;
  msg_message job;
  msg_filter filter;
  msg_filter_init(&filter);
  filter.bare = filter.ignores_locks = true;
  filter.unused = MSG_FIELDS_PAYLOAD;
  int rc = msg_in_call(in, NULL, MSG_CALL_READ, &o, &call, err);
  *out = MSG_CLAIM_LOST;
  if (rc != MSG_OK || (rc = msg_find_by_id(call.session, filter, &key->id, &job, err)) != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  if (job.state == MSG_STATE_CLAIMED && strcmp(job.token, key->token) == 0)
    *out = MSG_CLAIM_HELD;
  msg_message_clear(&job);
  return MSG_OK;
}

int msg_run_claim_state(msg_invocation *in, msg_err *err) {
  static const char *const NAMES[] = {"held", "timed_out", "cancelled", "lost"};
  msg_claim_key key;
  enum msg_claim_state state;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK)
    return rc;
  for (msg_opened *o = in->c->nodes; o && !msg_connection_forked(in->c); o = o->next)
    if ((rc = msg_renewing_catch_up(in->c, o, err)) != MSG_OK)
      return rc;
  msg_renewing_write_progress(in->c, &key);
  if (!msg_renewal_state(&key, &state) && (rc = read_state(in, &key, &state, err)) != MSG_OK)
    return rc;
  sqlite3_result_text(in->ctx, NAMES[state], -1, SQLITE_STATIC);
  return MSG_OK;
}

int msg_run_completion_state(msg_invocation *in, msg_err *err) {
  static const char *const NAMES[] = {NULL, "pending", "committed"};
  msg_claim_key key;
  bool forget = false;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK ||
      (in->argc > 2 && (rc = msg_arg_bool(in->argv[2], "forget", &forget, err)) != MSG_OK))
    return rc;
  sqlite3_result_text(in->ctx, NAMES[msg_completion_state(&key)], -1, SQLITE_STATIC);
  if (forget)
    msg_completion_end(&key, MSG_COMPLETION_NONE);
  return MSG_OK;
}

static int check_progress(const char *text, size_t size, msg_err *err) {
  if (size > MSG_PROGRESS_MAX)
    return msg_err_set(err, MSG_TOOBIG,
                       "msg_progress: the value has %zu bytes, and the limit is %d as JSON: report "
                       "less",
                       size, MSG_PROGRESS_MAX);
  if (text && !msg_utf8_valid(text, size))
    return msg_err_set(err, MSG_INVALID,
                       "msg_progress: the text is not valid UTF-8: give UTF-8, or a blob");
  return MSG_OK;
}

/* The caller frees *out, which is the value as JSON text. */
static int read_progress(const msg_invocation *in, char **out, msg_err *err) {
  msg_value value = {0};
  sqlite3_stmt *stmt = NULL;
  int rc;
  if ((rc = msg_value_read(in->argv[2], &value, err)) != MSG_OK ||
      (rc = check_progress(NULL, value.n, err)) != MSG_OK ||
      (rc = msg_json_adapt(&value, err)) != MSG_OK ||
      (rc = msg_nested_take(in->c, value.json ? MSG_NESTED_JSON : MSG_NESTED_QUOTE, &stmt, err)) !=
          MSG_OK)
    goto done;
  int code = msg_bind_value(stmt, 1, &value, SQLITE_STATIC);
  if (code != SQLITE_OK || (code = sqlite3_step(stmt)) != SQLITE_ROW) {
    rc = msg_nested_fail(stmt, code, in->name, err);
    goto done;
  }
  const char *json = (const char *)sqlite3_column_text(stmt, 0);
  rc = check_progress(json, json ? strlen(json) : 0, err);
  if (rc == MSG_OK && !(*out = msg_strdup(json)))
    rc = msg_err_nomem(err);
done:
  msg_nested_give(in->c, stmt);
  msg_value_clear(&value);
  return rc;
}

int msg_run_progress(msg_invocation *in, msg_err *err) {
  msg_claim_key key;
  char *json = NULL;
  bool held = false;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK || (rc = read_progress(in, &json, err)) != MSG_OK ||
      (rc = msg_renewing_report(in->c, &key, json, &held, err)) != MSG_OK)
    return rc;
  sqlite3_result_int(in->ctx, held);
  return MSG_OK;
}

int msg_run_duration_ms(msg_invocation *in, msg_err *err) {
  int64_t ms = 0;
  int rc = msg_in_int(in, 0, "duration_ms", 0, INT64_MAX, &ms, err);
  if (rc == MSG_OK && msg_in_has(in, 0))
    sqlite3_result_int64(in->ctx, ms);
  return rc;
}
