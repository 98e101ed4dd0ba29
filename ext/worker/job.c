#include "ext/worker/job.h"

#include "base/mem.h"
#include "base/str.h"
#include "engine/worker/renewal.h"
#include "model/rpc.h"

bool msg_worker_is_resource_error(int rc) {
  return rc == MSG_NOMEM || rc == MSG_IO || rc == MSG_CORRUPT || rc == MSG_READONLY;
}

bool msg_worker_must_stop(int rc) {
  return msg_worker_is_resource_error(rc) || rc == MSG_INTERRUPTED || rc == MSG_SHUTDOWN ||
         rc == MSG_UNAVAILABLE;
}

int64_t msg_worker_store_now_ms(const msg_worker *w) {
  return w->o->session->ops->records.now_ms(w->o->session);
}

int msg_job_fail(const msg_worker *w, msg_job *j, const char *text, msg_err *err) {
  char *error = msg_strdup(text[0] ? text : "the handler failed");
  if (!error)
    return msg_err_nomem(err);
  /* The text may quote a blob or be cut inside a character, and MongoDB stores only UTF-8. */
  msg_utf8_repair(error);
  sqlite3_log(SQLITE_WARNING, "msg: %s: message %s failed: %s", w->function,
              msg_oid_text(&j->m->id).s, error);
  j->error = error;
  return MSG_OK;
}

int msg_job_fail_if_expired(const msg_worker *w, msg_job *j, msg_err *err) {
  return msg_rpc_is_call(j->m) && j->m->delete_at_ms <= msg_worker_store_now_ms(w)
             ? msg_job_fail(w, j, "the call expired before its handler could start", err)
             : MSG_OK;
}

bool msg_job_succeeded(const msg_job *j) {
  return !j->error && !j->is_deferred && (!j->run.settled || j->run.how.verb == MSG_SETTLE_ACK);
}

void msg_job_note_running(const msg_worker *w, msg_job *j) {
  msg_running_job_clear(&j->run);
  j->run = (msg_running_job){.id = j->m->id, .is_job = j->m->exclusive};
  w->o->running = &j->run;
}

bool msg_job_start(msg_worker *w, msg_job *j) {
  if (j->is_withdrawn || j->has_started)
    return !j->is_withdrawn;
  j->is_withdrawn =
      j->m->token[0] && msg_revision_withdraws(w->history.revision, &j->m->id, j->is_ahead);
  if (j->is_withdrawn)
    return false;
  if (j->is_ahead &&
      (w->spent_us >= 2 * msg_claim_budget_us(&w->history) || msg_worker_is_stopping(w)))
    return false;
  const msg_claim_key key = msg_claim_key_of(&j->m->id, j->m->token);
  const int64_t timeout_ms = w->timeout_ms ? w->timeout_ms : MSG_DURATION_MAX_MS;
  if (msg_worker_renews(w) && j->m->token[0] && !msg_renewal_set_timeout(&key, timeout_ms, 0))
    return false;
  j->has_started = true;
  return true;
}

void msg_job_finish(const msg_worker *w, msg_job *j, const msg_value *result) {
  const msg_claim_key key = msg_claim_key_of(&j->m->id, j->m->token);
  j->is_finished = !w->handler.answers && msg_job_succeeded(j) && !j->run.settled &&
                   result->n <= MSG_RUN_FIELD_MAX && msg_renewal_finish(&key, result);
}
