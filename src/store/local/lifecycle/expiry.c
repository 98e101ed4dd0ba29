#include "store/local/lifecycle/expiry.h"

#include "base/mem.h"
#include "model/rpc.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/signals.h"

/* Reads the job's id and last error, and the fields that tell a call. */
static int read_job(msg_local_session *s, const msg_local_item *item, msg_message *out,
                    msg_err *err) {
  static const char sql[] = "SELECT id, reason, map, timing_out, delete_after IS NOT NULL"
                            " FROM @.msg_store_message WHERE seq = ?1";
  sqlite3_stmt *stmt = NULL;
  *out = (msg_message){.exclusive = item->exclusive,
                       .max_attempts = item->max_attempts,
                       .deliver_at_ms = item->deliver_at_ms,
                       .delete_at_ms = item->delete_at_ms};
  int rc = msg_local_first(s, sql, &stmt, err, "i", item->seq);
  if (rc == MSG_OK) {
    const char *id = (const char *)sqlite3_column_text(stmt, 0);
    bool nomem = !id;
    (void)(id && msg_oid_parse(id, &out->id));
    out->reason = msg_local_column_dup(stmt, 1, &nomem);
    out->map = msg_local_column_dup(stmt, 2, &nomem);
    out->timing_out = sqlite3_column_int(stmt, 3) != 0;
    out->delete_after_processing = sqlite3_column_int(stmt, 4) != 0;
    rc = nomem ? msg_err_nomem(err) : MSG_OK;
  }
  msg_local_done(s, stmt);
  return rc;
}

int msg_local_expiry_reason(msg_local_session *s, const msg_local_item *job, int64_t due_ms,
                            const char *cause, char **reason, msg_err *err) {
  *reason = NULL;
  if (!job->mortal || due_ms < job->delete_at_ms)
    return MSG_OK;
  msg_message m;
  int rc = read_job(s, job, &m, err);
  if (rc == MSG_OK && !msg_rpc_is_call(&m) && !(*reason = msg_run_expiry_reason(m.reason, cause)))
    rc = msg_err_nomem(err);
  msg_message_clear(&m);
  return rc;
}

int msg_local_expiry_end_wait(msg_local_session *s, const msg_local_item *job, int64_t now_ms,
                              bool *died, msg_err *err) {
  /* The wait ends too, so that a revival does not delay the job until its timeout. */
  static const char sql[] = "UPDATE @.msg_store_message SET deliver_at = ?2 WHERE seq = ?1";
  msg_message m;
  char *reason = NULL;
  int rc = read_job(s, job, &m, err);
  if (rc == MSG_OK && (rc = msg_local_wait_read(s, &m, err)) == MSG_AUTH)
    rc = MSG_OK; /* An authorizer that does not know the table must not stop the sweep. */
  *died = rc == MSG_OK && m.expiry_cause;
  if (*died) {
    reason = msg_run_expiry_reason(m.reason, m.expiry_cause);
    rc = reason ? msg_local_item_bury(s, job, reason, now_ms, err) : msg_err_nomem(err);
  }
  if (*died && rc == MSG_OK)
    rc = msg_local_exec(s, sql, NULL, err, "ii", job->seq, now_ms);
  msg_free(reason);
  msg_message_clear(&m);
  return rc;
}
