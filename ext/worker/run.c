#include "ext/worker/run.h"

#include "engine/worker/renewal.h"
#include "ext/connection/state.h"

/* Executes `run`, and stops the claim's timer. A broadcast has no claim, so the worker reads the
 * clock itself to tell whether `run` is late. */
static int run_timed(const msg_worker *w, msg_job *j, bool *is_late, msg_err *err) {
  const msg_claim_key key = msg_claim_key_of(&j->m->id, j->m->token);
  const int64_t began_ms = msg_clock_mono_ms();
  int rc = msg_handler_run_first(&w->handler, j->m, &j->run_value, err);
  msg_renewal_set_timeout(&key, 0, 0);
  *is_late = w->timeout_ms > 0 && msg_clock_mono_ms() - began_ms >= w->timeout_ms;
  return rc;
}

/* From the snapshot of an unfinished statement, the worker could never get the write lock. */
static int check_statements_finished(const msg_worker *w, const char *option, msg_err *err) {
  if (sqlite3_txn_state(w->c->db, NULL) == SQLITE_TXN_NONE)
    return MSG_OK;
  return msg_err_set(err, MSG_MISUSE,
                     "%s: a function in %s has left a statement unfinished: reset it", w->function,
                     option);
}

/* Executes the option `run`, outside a transaction. */
static int run_first(const msg_worker *w, msg_job *j, msg_err *err) {
  sqlite3 *db = w->c->db;
  int rc = msg_job_fail_if_expired(w, j, err);
  if (rc != MSG_OK || j->error)
    return rc;
  bool is_late;
  msg_job_note_running(w, j);
  rc = run_timed(w, j, &is_late, err);
  w->o->running = NULL;
  if (!sqlite3_get_autocommit(db)) {
    msg_worker_roll_back(w);
    j->run.settled = j->run.is_blocked = false;
    if (rc == MSG_OK)
      rc = msg_err_set(err, MSG_BACKEND, "a function in run has left a transaction open");
  }
  j->stopped_worker = msg_worker_is_resource_error(rc);
  if (msg_worker_must_stop(rc))
    return rc;
  if (check_statements_finished(w, "run", err) != MSG_OK)
    return MSG_MISUSE;
  if (is_late) {
    j->run.needs_room = false; /* The attempt counts, even if `run` has met a full topic. */
    rc = msg_err_set(err, MSG_TIMEOUT, "The handler exceeded its timeout of %lld ms.",
                     (long long)w->timeout_ms);
  }
  j->is_deferred = j->handled = j->run.is_blocked;
  if (j->run.settled || j->is_deferred || (rc == MSG_OK && !j->run.rejection))
    return MSG_OK;
  return msg_job_fail(w, j, j->run.rejection ? j->run.rejection : err->text, err);
}

int msg_worker_run_until_commit(msg_worker *w, msg_job *jobs, size_t first, size_t *end, size_t *n,
                                msg_err *err) {
  for (*end = first; *end < *n;) {
    msg_job *j = &jobs[*end];
    if (!msg_job_start(w, j)) {
      *n = *end;
      break;
    }
    const int64_t began_us = msg_clock_mono_us();
    int rc = run_first(w, j, err);
    w->spent_us += msg_clock_mono_us() - began_us;
    if (rc != MSG_OK)
      return rc;
    ++*end;
    if (w->handler.n == 1)
      msg_job_finish(w, j, &j->run_value);
    if (!j->is_finished)
      break;
  }
  return MSG_OK;
}

/* Executes the option `on_error` if the attempt has failed, outside a transaction. */
static int report_failure(const msg_worker *w, const msg_job *j, msg_err *err) {
  const msg_settle *own = &j->run.how;
  bool has_given_up =
      (j->run.settled || j->is_deferred) && (own->failed || own->verb == MSG_SETTLE_REJECT);
  if (w->on_error.n == 0 || (!j->error && !has_given_up))
    return MSG_OK;
  const msg_value error = msg_value_text(j->error ? j->error : own->reason);
  int rc = msg_handler_run(&w->on_error, j->m, &error, NULL, err);
  msg_worker_roll_back(w);
  if (rc == MSG_INTERRUPTED || rc == MSG_NOMEM)
    return rc;
  if (rc != MSG_OK)
    sqlite3_log(SQLITE_WARNING, "msg: %s: the option on_error failed: %s", w->function, err->text);
  return check_statements_finished(w, "on_error", err);
}

int msg_worker_report_failures(const msg_worker *w, const msg_job *jobs, size_t n, int rc,
                               msg_err *err) {
  for (const msg_job *j = jobs; j < jobs + n; j++) {
    if (rc == MSG_OK)
      rc = report_failure(w, j, err);
    else if (rc != MSG_INTERRUPTED && rc != MSG_NOMEM) /* After these, no statement can run. */
      report_failure(w, j, &(msg_err)MSG_ERR_INIT);
  }
  return rc;
}
