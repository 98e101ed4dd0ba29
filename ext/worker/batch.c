#include "ext/worker/batch.h"

#include "base/mem.h"
#include "base/patience.h"
#include "engine/node/policies.h"
#include "engine/worker/renewal.h"
#include "ext/connection/state.h"
#include "ext/host/errors.h"
#include "ext/transaction/calls.h"
#include "ext/transaction/unfinished.h"
#include "ext/worker/run.h"
#include "ext/worker/settling.h"

enum { FULL_PAUSE_MS = 10, OUTAGE_PAUSE_MS = 50 };

/* SQLite compiles a broken statement against the schema that it has read last, so it would not
 * notice a migration that has repaired the table. This pragma checks the schema of every attached
 * file. If the host's authorizer forbids pragmas, a query checks the main file instead. */
static int refresh_schema(const msg_worker *w, msg_err *err) {
  int code = sqlite3_exec(w->c->db, "PRAGMA table_info(sqlite_master)", NULL, NULL, NULL);
  if (code == SQLITE_AUTH)
    code = sqlite3_exec(w->c->db, "SELECT 1 FROM sqlite_master WHERE 0", NULL, NULL, NULL);
  if (code == SQLITE_OK || code == SQLITE_AUTH)
    return MSG_OK;
  return msg_handler_fail(w->c->db, code, w->function, err);
}

/* --- one job ------------------------------------------------------------------------------- */

static int reply(msg_worker *w, const msg_message *request, const msg_value *value, msg_err *err) {
  msg_call call;
  msg_oid id;
  int rc = msg_connection_call(w->c, w->o, MSG_CALL_WRITE, &call, err);
  if (rc != MSG_OK)
    return rc;
  if (w->batches_answers && !request->token[0] && msg_worker_may_bypass_commit(w)) {
    w->answers = w->answers ? w->answers : msg_answer_batch_begin(w->o->node, w->o->session);
    call.answer_batch = w->answers;
  }
  return msg_node_reply(w->o->node, &call, &request->id, value, NULL, &id, err);
}

int msg_worker_flush_answers(msg_worker *w, bool last, msg_err *err) {
  if (!w->answers)
    return MSG_OK;
  int64_t refused = 0;
  int rc = msg_answer_batch_flush(w->answers, msg_log_warning, &refused, err);
  w->done -= refused;
  if (rc == MSG_OK || last) {
    w->done -= (int64_t)msg_answer_batch_free(w->answers);
    w->answers = NULL;
  }
  return rc;
}

/* Virtual tables such as FTS5 drop the extended code. The plain code counts if the connection's
 * share of its caches is smaller than they are, which shows that others use them too. */
static bool is_table_locked(const msg_worker *w, const msg_err *err) {
  if (err->native != SQLITE_LOCKED)
    return err->native == SQLITE_LOCKED_SHAREDCACHE;
  int share = 0, whole = 0, unused;
  sqlite3_db_status(w->c->db, SQLITE_DBSTATUS_CACHE_USED_SHARED, &share, &unused, 0);
  sqlite3_db_status(w->c->db, SQLITE_DBSTATUS_CACHE_USED, &whole, &unused, 0);
  return share < whole;
}

/* Tells whether waiting can cure a handler's MSG_BUSY. While the worker has the write lock, others
 * can lock only tables, and only in a shared cache. Any other lock may be the worker's own. */
static bool is_locked_by_others(const msg_worker *w, const msg_err *err) {
  return is_table_locked(w, err) || w->c->last_native_error == SQLITE_LOCKED_SHAREDCACHE ||
         ((err->native & 0xFF) == SQLITE_BUSY && !msg_worker_locks(w));
}

/* Runs the handler in a savepoint. The transaction must be repeated after MSG_LOCKED, because the
 * handler's failure ended it, and after MSG_BUSY, because another connection has a lock. */
static int handle(msg_worker *w, msg_job *j, msg_open_batch *batch, msg_err *err) {
  sqlite3 *db = w->c->db;
  bool wants_result = w->handler.answers || msg_policies_known_to_keep(w->o->node);
  int violations = 0, unused;
  int rc = w->handler.has_run ? MSG_OK : msg_job_fail_if_expired(w, j, err);
  if (rc != MSG_OK || j->error || (rc = msg_worker_execute(w, MSG_WORKER_SAVEPOINT, err)) != MSG_OK)
    return rc;
  msg_job_note_running(w, j);
  j->run.unshare = msg_open_batch_unshare;
  j->run.unshare_arg = batch;
  msg_value_clear(&j->result);
  w->c->last_native_error = 0;
  w->c->handlers++;
  rc = msg_handler_run(&w->handler, j->m, &j->run_value, wants_result ? &j->result : NULL, err);
  w->c->handlers--;
  w->sql_has_failed = rc != MSG_OK;
  w->o->running = NULL;
  if (batch->failure.rc != MSG_OK) /* That is not the fault of this job. */
    return (*err = batch->failure).rc;
  if (j->run.rejection && rc == MSG_OK) /* A function in the handler has ignored the error. */
    rc = MSG_REMOTE;
  sqlite3_db_status(db, SQLITE_DBSTATUS_DEFERRED_FKS, &violations, &unused, 0);
  if (rc == MSG_OK && violations)
    rc = msg_err_set(err, MSG_BACKEND, "FOREIGN KEY constraint failed");
  if (rc == MSG_OK && sqlite3_get_autocommit(db))
    return msg_err_set(err, MSG_MISUSE,
                       "%s: a function in the handler ended the transaction: remove its COMMIT or "
                       "ROLLBACK",
                       w->function);
  if (rc == MSG_OK && w->handler.answers && msg_job_succeeded(j))
    rc = reply(w, j->m, &j->result, err);
  if (rc == MSG_OK)
    rc = msg_run_truncate(&j->result, MSG_RUN_FIELD_MAX, err);
  /* A virtual table may write only now. If that fails, the savepoint is already gone. */
  bool can_undo = rc != MSG_OK;
  if (rc == MSG_OK)
    rc = msg_worker_execute(w, MSG_WORKER_RELEASE, err);
  j->stopped_worker = msg_worker_is_resource_error(rc);
  if (rc == MSG_OK || msg_worker_must_stop(rc) || (rc == MSG_BUSY && is_locked_by_others(w, err)))
    return rc;
  /* After a plain SQLITE_CORRUPT, SQLite refuses all further writes of the transaction. */
  can_undo = can_undo && !sqlite3_get_autocommit(db) && err->native != SQLITE_CORRUPT;
  rc = msg_job_fail(w, j, j->run.rejection ? j->run.rejection : err->text, err);
  if (rc != MSG_OK)
    return rc;
  rc = can_undo ? msg_worker_execute(w, MSG_WORKER_ROLLBACK_TO, err) : MSG_LOCKED;
  return rc == MSG_OK ? msg_worker_execute(w, MSG_WORKER_RELEASE, err) : rc;
}

/* --- the batch ----------------------------------------------------------------------------- */

/* Lowers *n to the first job that may not start. */
static int handle_all(msg_worker *w, msg_job *jobs, size_t *n, msg_err *err) {
  msg_open_batch batch = {w, jobs, .end = w->jobs_end, .failure = MSG_ERR_INIT};
  for (msg_job *j = jobs; j < jobs + *n; j++) {
    if (!msg_job_start(w, j)) {
      *n = (size_t)(j - jobs);
      break;
    }
    if (j->error || j->handled || j->is_settled)
      continue;
    const int64_t began_us = msg_clock_mono_us();
    batch.running = j;
    int rc = handle(w, j, &batch, err);
    w->spent_us += msg_clock_mono_us() - began_us;
    if (rc != MSG_OK)
      return rc;
    if (!w->handler.has_run && msg_worker_may_bypass_commit(w)) {
      msg_job_finish(w, j, &j->result);
      j->handled = j->is_finished;
    }
  }
  return MSG_OK;
}

/* Begins a transaction and does everything in it but the commit. MSG_LOCKED means that the
 * transaction must be repeated, without the jobs that have failed so far. */
static int run_jobs(msg_worker *w, msg_job *jobs, size_t *size, msg_err *err) {
  size_t n = *size;
  msg_session *session = w->o->session;
  bool local = msg_session_is_local(session);
  for (size_t i = 0; i < n; i++)
    jobs[i].run.settled = jobs[i].may_be_settled = false;
  int rc = msg_worker_begin(w, err);
  msg_jobs_take_over(w, jobs, n);
  if (rc == MSG_OK && w->sql_has_failed && w->handler.writes)
    rc = refresh_schema(w, err);
  if (rc != MSG_OK)
    return rc;
  if (local)
    session->ops->transaction.hold_leases(session, true);
  /* Another worker may have taken the jobs while this one waited for the lock. */
  if (local && jobs->m->token[0] && jobs->m->until_ms <= msg_clock_now_ms())
    rc = msg_jobs_settle_open(w, MSG_SETTLE_EXTEND, jobs, n, err);
  if (rc == MSG_OK)
    rc = handle_all(w, jobs, size, err);
  n = *size;
  msg_jobs_take_over(w, jobs, n);
  if (rc == MSG_OK && sqlite3_txn_state(w->c->db, NULL) != SQLITE_TXN_WRITE)
    for (size_t i = 0; i < n; i++)
      jobs[i].handled = true;
  if (rc == MSG_OK)
    rc = msg_jobs_settle_open(w, MSG_SETTLE_ACK, jobs, n, err);
  if (rc == MSG_OK)
    rc = msg_jobs_retry_failed(w, jobs, n, err);
  if (local)
    session->ops->transaction.hold_leases(session, false);
  return rc;
}

/* Waits outside a transaction until the server answers again. A worker that is asked to stop waits
 * only for the length of a lease, after which its job belongs to the other workers. */
static int await_server(const msg_worker *w, int64_t *deadline_ms, msg_err *err) {
  int rc = MSG_UNAVAILABLE;
  while (rc == MSG_UNAVAILABLE && msg_clock_mono_ms() < *deadline_ms) {
    int64_t lease_end_ms = msg_clock_mono_ms() + w->lease_ms;
    if (lease_end_ms < *deadline_ms && msg_worker_is_stopping(w))
      *deadline_ms = lease_end_ms;
    msg_clock_sleep_ms(OUTAGE_PAUSE_MS);
    rc = msg_nested_interrupted(w->c) ? MSG_INTERRUPTED : msg_health_ping(w->o->session, err);
  }
  return msg_worker_must_stop(rc) ? rc : MSG_OK;
}

/* A job returns to the queue if the worker gives up, but a broadcast would be lost. */
static bool outlasts_outage(const msg_worker *w, const msg_job *j) {
  bool has_expired = j->m->delete_at_ms > 0 && j->m->delete_at_ms <= msg_worker_store_now_ms(w);
  return j->handled || w->handler.has_run || (!j->m->token[0] && !has_expired);
}

/* Commits the jobs from *finished up to *n, and raises *finished as it goes. This lowers *n to the
 * first job that may not start. */
static int commit_jobs(msg_worker *w, msg_job *jobs, size_t *finished, size_t *n, msg_err *err) {
  int rc = MSG_OK;
  bool singly = false;
  int64_t patient_until_ms = 0;
  msg_patience backoff = msg_patience_of(MSG_DURATION_MAX_MS);
  while (rc == MSG_OK && *finished < *n) {
    msg_job *first = &jobs[*finished];
    const size_t wanted = singly ? 1 : *n - *finished;
    size_t size = wanted, succeeded = 0;
    rc = run_jobs(w, first, &size, err);
    if (size < wanted)
      *n = *finished + size;
    bool committing = rc == MSG_OK;
    for (size_t i = 0; committing && i < size; i++)
      succeeded += msg_job_succeeded(&first[i]);
    if (!singly && jobs + succeeded == w->jobs_end) /* Only the commit is left of this batch. */
      rc = w->claim_next(w, (int64_t)size, err);
    const bool is_shared = size > 1 || w->next.n > 0 || (committing && rc != MSG_OK);
    if (rc == MSG_OK)
      rc = msg_worker_commit(w, err);
    if (rc == MSG_OK) {
      w->done += (int64_t)succeeded;
      *finished += size;
      continue;
    }
    msg_worker_roll_back(w);
    msg_list_clear(&w->next);
    if (rc == MSG_BUSY && (!committing || is_table_locked(w, err))) {
      rc = msg_patience_wait(&backoff, msg_nested_interrupted(w->c), w->function, err);
      continue;
    }
    bool refused = committing && !msg_worker_must_stop(rc);
    if (refused && msg_jobs_fail_lost(w, first, size)) {
      rc = MSG_OK;
      continue;
    }
    /* Each job gets its own transaction, without a claim, because a refused commit does not name
     * its cause, and one job that stops the worker must not hold back those before it. After
     * SQLITE_NOMEM the connection runs no statement until this call has ended. */
    if (is_shared && (refused || (msg_worker_is_resource_error(rc) && rc != MSG_NOMEM))) {
      singly = true;
      rc = MSG_OK;
    } else if (refused && !first->error) {
      rc = msg_job_fail(w, first, err->text, err);
    } else if (refused) {
      rc = msg_jobs_retry_failed(w, first, 1, err);
      ++*finished;
    } else if (rc == MSG_LOCKED) {
      rc = MSG_OK;
    } else if (rc == MSG_UNAVAILABLE && outlasts_outage(w, first)) {
      patient_until_ms = patient_until_ms ? patient_until_ms : msg_clock_mono_ms() + w->idle_ms;
      rc = await_server(w, &patient_until_ms, err);
    } else if (committing) {
      first->stopped_worker = msg_worker_is_resource_error(rc);
    }
  }
  return rc;
}

/* Runs the next jobs with the option `run`, and commits them. The arguments are commit_jobs's. */
static int run_and_commit(msg_worker *w, msg_job *jobs, size_t *finished, size_t *n, msg_err *err) {
  size_t end;
  int rc = msg_worker_run_until_commit(w, jobs, *finished, &end, n, err);
  if (rc != MSG_OK || end == *finished)
    return rc;
  msg_job *last = &jobs[end - 1];
  last->is_settled = last->run.settled; /* If `run` has settled its job, that has committed. */
  w->done += last->is_settled && msg_job_succeeded(last);
  end -= last->is_settled;
  const int64_t began_us = msg_clock_mono_us();
  rc = commit_jobs(w, jobs, finished, &end, err);
  *finished += rc == MSG_OK && last->is_settled && last->run.settled;
  if (!last->is_finished) /* The next job has had to wait for this commit. */
    w->spent_us += msg_clock_mono_us() - began_us;
  return rc;
}

int msg_worker_process(msg_worker *w, const msg_list *messages, msg_err *err) {
  const size_t n = messages->n;
  msg_job *jobs = msg_zalloc(n * sizeof *jobs);
  if (!jobs)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++)
    jobs[i] = (msg_job){.m = &messages->at[i], .is_ahead = i > 0 && messages->at[i].token[0]};

  int rc = MSG_OK;
  size_t finished = 0, end = n, reported = 0;
  w->spent_us = 0;
  w->jobs_end = jobs + n;
  while (rc == MSG_OK && finished < end) {
    rc = w->handler.has_run ? run_and_commit(w, jobs, &finished, &end, err)
                            : commit_jobs(w, jobs, &finished, &end, err);
    if (rc == MSG_OK && finished < end) {
      rc = msg_worker_report_failures(w, jobs + reported, finished - reported, rc, err);
      reported = finished;
    }
  }
  msg_jobs_acknowledge_finished(w, jobs + finished, n - finished);
  size_t suspect = finished;
  while (suspect < n && !jobs[suspect].stopped_worker)
    suspect++;
  msg_unfinished_give_back(w->o, messages->at + finished, n - finished, suspect - finished,
                           rc == MSG_OK);
  rc = msg_worker_report_failures(w, jobs + reported, n - reported, rc, err);
  w->delivered += (int64_t)end;
  if (end > 0 && messages->at->token[0])
    msg_claim_note_job_time(&w->history, w->spent_us / (int64_t)end);
  if ((w->o->renewal && msg_renewal_has_withdrawn(w->o->renewal)) ||
      (end < n && jobs[end].is_withdrawn))
    msg_claim_note_withdrawal(&w->history);
  bool needs_room = false;
  for (size_t i = 0; i < n; i++) {
    needs_room |= jobs[i].run.needs_room;
    msg_free(jobs[i].error);
    msg_running_job_clear(&jobs[i].run);
    msg_value_clear(&jobs[i].run_value);
    msg_value_clear(&jobs[i].result);
  }
  msg_free(jobs);
  if (needs_room) /* The full topic's consumers need their turn at the write lock. */
    msg_clock_sleep_ms(FULL_PAUSE_MS);
  return rc;
}
