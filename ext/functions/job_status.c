/* The functions that say what has become of one job, and those that cancel or signal it. */
#include "engine/receive/job_status.h"
#include "engine/write/edit.h"
#include "engine/write/signals.h"
#include "ext/connection/nested.h"
#include "ext/connection/statement.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"

static int result_status(msg_invocation *in, const msg_oid *id, const msg_job_status *s,
                         msg_err *err) {
  char hex[MSG_OID_HEX + 1];
  msg_value result = s->result;
  result.owned = false;
  int rc = msg_json_adapt(&result, err);
  if (rc != MSG_OK)
    return rc;
  msg_oid_hex(id, hex);
  /* These are the parameters of MSG_NESTED_STATUS. */
  const msg_value values[] = {msg_value_text(hex),
                              msg_value_text(s->topic),
                              msg_value_text(s->state),
                              msg_value_int(s->attempts),
                              result,
                              msg_value_int(result.json),
                              msg_value_text(msg_value_type_name(&s->result)),
                              msg_value_int(msg_run_is_truncated(&s->result)),
                              msg_value_text(s->error),
                              msg_value_text(s->detail),
                              msg_value_text(s->node),
                              msg_value_int(s->sent_ms),
                              msg_value_int(s->started_ms),
                              msg_value_int(s->finished_ms),
                              msg_value_text(s->progress),
                              msg_value_text(s->signal ? "signal" : "sleep"),
                              msg_value_text(s->signal ? s->signal : s->sleep),
                              msg_value_int(s->until_ms)};
  sqlite3_stmt *stmt = NULL;
  int code = SQLITE_OK;
  rc = msg_nested_take(in->c, MSG_NESTED_STATUS, &stmt, err);
  if (rc != MSG_OK)
    goto done;
  for (int i = 0; code == SQLITE_OK && i < (int)(sizeof values / sizeof *values); i++)
    code = msg_bind_value(stmt, i + 1, &values[i], SQLITE_STATIC);
  if (code == SQLITE_OK)
    code = sqlite3_step(stmt);
  if (code == SQLITE_ROW) {
    sqlite3_result_value(in->ctx, sqlite3_column_value(stmt, 0));
    sqlite3_result_subtype(in->ctx, 'J');
  } else {
    rc = msg_nested_fail(stmt, code, in->name, err);
  }
  msg_nested_give(in->c, stmt);
done:
  msg_value_clear(&result);
  return rc;
}

/* A NULL id leaves the zeroed *status that of an unknown job. The caller clears it in any case. */
static int read_status(msg_invocation *in, int64_t timeout_ms, msg_oid *id, msg_job_status *status,
                       msg_err *err) {
  msg_opened *o;
  msg_call call;
  if (!msg_in_has(in, 0))
    return MSG_OK;
  int rc = msg_in_id(in, id, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_in_call(in, NULL, timeout_ms > 0 ? MSG_CALL_POLL : MSG_CALL_PEEK, &o, &call, err);
  return rc == MSG_OK ? msg_node_job_status(o->node, &call, id, timeout_ms, status, err) : rc;
}

int msg_run_status(msg_invocation *in, msg_err *err) {
  msg_oid id;
  msg_job_status status = {0};
  int64_t timeout_ms = 0;
  int rc = msg_in_int(in, 1, "timeout_ms", 0, MSG_DURATION_MAX_MS, &timeout_ms, err);
  if (rc != MSG_OK)
    return rc;
  rc = read_status(in, timeout_ms, &id, &status, err);
  if (rc == MSG_OK && status.state)
    rc = result_status(in, &id, &status, err);
  msg_job_status_clear(&status);
  return rc;
}

int msg_run_attempt_state(msg_invocation *in, msg_err *err) {
  msg_oid id;
  msg_job_status status = {0};
  int64_t attempt = 0;
  int rc = msg_arg_int(in->argv[1], "msg_attempt_state: attempt", 1, INT32_MAX, &attempt, err);
  if (rc != MSG_OK)
    return rc;
  rc = read_status(in, 0, &id, &status, err);
  if (rc == MSG_OK)
    sqlite3_result_text(in->ctx, msg_job_status_after(&status, attempt), -1, SQLITE_STATIC);
  msg_job_status_clear(&status);
  return rc;
}

int msg_run_cancel(msg_invocation *in, msg_err *err) {
  msg_oid id;
  msg_opened *o;
  msg_call call;
  sqlite3_result_int(in->ctx, 0);
  if (!msg_in_has(in, 0))
    return MSG_OK;
  int rc = msg_in_id(in, &id, err);
  if (rc != MSG_OK || (rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err)) != MSG_OK)
    return rc;
  rc = msg_edit_cancel(o->node, &call, &id, err);
  sqlite3_result_int(in->ctx, rc == MSG_OK);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_run_signal(msg_invocation *in, msg_err *err) {
  msg_value value = msg_value_text("true");
  const char *name;
  msg_oid id;
  msg_opened *o;
  msg_call call;
  int rc;
  value.json = true;
  sqlite3_result_int(in->ctx, 0);
  if (!msg_in_has(in, 0))
    return MSG_OK;
  if ((rc = msg_in_id(in, &id, err)) != MSG_OK ||
      (rc = msg_in_text(in, 1, "name", &name, err)) != MSG_OK ||
      (in->argc > 2 && (rc = msg_in_value(in, 2, &value, err)) != MSG_OK) ||
      (rc = msg_in_call(in, NULL, MSG_CALL_SEND, &o, &call, err)) != MSG_OK)
    return rc;
  rc = msg_node_signal(o->node, &call, &id, name, &value, err);
  sqlite3_result_int(in->ctx, rc == MSG_OK);
  return rc == MSG_NOTFOUND || rc == MSG_EXISTS ? MSG_OK : rc;
}
