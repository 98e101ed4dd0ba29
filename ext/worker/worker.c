#include "ext/worker/worker.h"

#include "base/patience.h"
#include "engine/outbox/channel.h"
#include "ext/connection/state.h"
#include "ext/worker/yield.h"

static const char *const CONTROL_SQL[MSG_WORKER_CONTROLS] = {
    "BEGIN",           "BEGIN IMMEDIATE",    "COMMIT", "ROLLBACK", "SAVEPOINT msg_job",
    "RELEASE msg_job", "ROLLBACK TO msg_job"};
enum { ROLLBACK_TRIES = 8, YIELD_TRIES = 4 };

int msg_worker_prepare(msg_worker *w, const char *run, const char *sql, bool answers,
                       msg_err *err) {
  int rc = msg_handler_compile(w->c, w->function, run, sql, answers, &w->handler, err);
  for (int i = 0; rc == MSG_OK && i < MSG_WORKER_CONTROLS; i++)
    rc = msg_nested_prepare(w->c, CONTROL_SQL[i], &w->control[i], err);
  return rc;
}

void msg_worker_clear(msg_worker *w) {
  msg_handler_clear(&w->handler);
  msg_handler_clear(&w->on_error);
  for (int i = 0; i < MSG_WORKER_CONTROLS; i++)
    sqlite3_finalize(w->control[i]);
}

bool msg_worker_locks(const msg_worker *w) {
  return msg_session_is_local(w->o->session) || w->handler.writes;
}

bool msg_worker_renews(const msg_worker *w) {
  return !w->o->schema || w->handler.has_run;
}

bool msg_worker_may_bypass_commit(const msg_worker *w) {
  const msg_channel *channel = w->o->channel;
  return channel && !channel->settings.offline && channel->txn->buffer.n == 0 &&
         sqlite3_txn_state(w->c->db, NULL) != SQLITE_TXN_WRITE;
}

bool msg_worker_is_stopping(const msg_worker *w) {
  return w->handler.has_run && msg_waker_take(&w->c->waker);
}

int msg_worker_execute(const msg_worker *w, enum msg_worker_control which, msg_err *err) {
  int code = sqlite3_step(w->control[which]);
  int rc = code == SQLITE_DONE ? MSG_OK : msg_handler_fail(w->c->db, code, w->function, err);
  sqlite3_reset(w->control[which]);
  return rc;
}

/* Waits for the file's lock until the host interrupts. */
static int execute_waiting(const msg_worker *w, enum msg_worker_control which, msg_err *err) {
  msg_patience backoff = msg_patience_of(MSG_DURATION_MAX_MS);
  for (;;) {
    int rc = msg_worker_execute(w, which, err);
    if (rc != MSG_BUSY || (which == MSG_WORKER_COMMIT && sqlite3_get_autocommit(w->c->db)))
      return rc;
    rc = msg_patience_wait(&backoff, msg_nested_interrupted(w->c), w->function, err);
    if (rc != MSG_OK)
      return rc;
  }
}

/* An outage must not count as a refusal of the commit, which would fail the job. */
int msg_worker_commit(const msg_worker *w, msg_err *err) {
  w->c->txn.prepare_rc = MSG_OK;
  int rc = execute_waiting(w, MSG_WORKER_COMMIT, err);
  if (rc != MSG_OK && w->c->txn.prepare_rc == MSG_UNAVAILABLE)
    rc = err->rc = MSG_UNAVAILABLE;
  return rc;
}

/* While an interrupt is pending, SQLite runs no statement, but it rolls back when it refuses one
 * that would write. It then compiles only a single word, and VACUUM never runs in a transaction. */
void msg_worker_roll_back(const msg_worker *w) {
  sqlite3 *db = w->c->db;
  for (int i = 0; i < ROLLBACK_TRIES && !sqlite3_get_autocommit(db); i++) {
    msg_worker_execute(w, MSG_WORKER_ROLLBACK, NULL);
    if (!sqlite3_get_autocommit(db))
      msg_worker_execute(w, MSG_WORKER_BEGIN_IMMEDIATE, NULL);
    if (!sqlite3_get_autocommit(db))
      sqlite3_exec(db, "VACUUM;", NULL, NULL, NULL);
  }
}

/* The host's busy handler knows nothing of the workers' pauses. If it gets the lock during one, the
 * worker gives the lock back, because a whole batch could fill that pause. */
int msg_worker_begin(const msg_worker *w, msg_err *err) {
  if (!msg_worker_locks(w))
    return execute_waiting(w, MSG_WORKER_BEGIN, err);
  for (int tries = 0;; tries++) {
    int rc = execute_waiting(w, MSG_WORKER_BEGIN_IMMEDIATE, err);
    int64_t pause_ms = w->has_backlog ? msg_worker_short_pause_ms(w->o, msg_clock_mono_ms()) : 0;
    if (rc != MSG_OK || pause_ms == 0 || tries == YIELD_TRIES)
      return rc;
    msg_worker_roll_back(w);
    msg_clock_sleep_ms(pause_ms);
  }
}
