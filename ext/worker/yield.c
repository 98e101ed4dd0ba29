#include "ext/worker/yield.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "engine/worker/renewal.h"
#include "ext/connection/nested.h"
#include "ext/worker/commits.h"

enum {
  /* SQLite's busy handler tries again after 3, 8, 18 and 33 ms. Modulo 20 ms these attempts are
   * 5 ms apart, so one of them falls into the short pause, even if a transaction ends late. */
  SHORT_PERIOD_MS = 20,
  SHORT_PAUSE_MS = 7,
  EARLY_MAX_MS = 6,
  /* Later it sleeps for 100 ms between its attempts. The long pause lets in a connection that has
   * waited behind long transactions, or that no worker has noticed yet. */
  LONG_PERIOD_MS = 2000,
  LONG_PAUSE_MS = 110,
  SHARED_MS = 5000, /* The short pauses go on for this long after an application's commit. */
  MET_MS = 100,     /* When workers have met, an application has this long to commit again. */
  /* A worker that gets the lock only in the long pauses counts as an application. */
  STARVED_MS = LONG_PERIOD_MS - 2 * LONG_PAUSE_MS,
};

static bool ask(msg_connection *c, const msg_opened *o, const char *pragma, char out[24]) {
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".%s", o->schema ? o->schema : "main", pragma);
  bool answered = sql && msg_nested_text(c, sql, out, 24, NULL) == MSG_OK;
  sqlite3_free(sql);
  return answered;
}

/* Workers do not pause for each other. They begin to record their commits only when they have met,
 * so the first complete record also ends the pauses that their earlier commits have caused. */
static void note_other_writer(msg_connection *c, msg_opened *o, int64_t now_ms) {
  char mode[24];
  bool is_wal = o->schema && ask(c, o, "journal_mode", mode) && strcmp(mode, "wal") == 0;
  int64_t last = is_wal ? msg_worker_last_commit(c, o) : -1;
  if (now_ms >= o->yield.records_until_ms) {
    o->yield.last_commit = -1;
    o->yield.met_workers = false;
  }
  if (!msg_worker_made_commits(c, o, o->yield.last_commit, last)) {
    o->yield.shared_until_ms = now_ms + SHARED_MS;
  } else if (!o->yield.met_workers) {
    o->yield.met_workers = true;
    o->yield.shared_until_ms = now_ms + MET_MS;
  }
  o->yield.last_commit = last;
  o->yield.records_until_ms = last < 0 ? 0 : now_ms + SHARED_MS;
}

/* The renewal thread has a connection of its own. An application's commit can hide behind one of
 * that thread, but only at a time when other connections do get the lock. */
static bool has_renewal_committed(const msg_opened *o) {
  return o->schema && msg_renewal_has_written(o->node, o->yield.looked_at_ms);
}

/* A connection that waits for the lock leaves no trace, but one that has committed does. */
static void look_for_other_writers(msg_connection *c, msg_opened *o, int64_t now_ms) {
  char text[24];
  if (ask(c, o, "data_version", text)) {
    int64_t version = strtoll(text, NULL, 10);
    if (o->yield.data_version && version != o->yield.data_version && !has_renewal_committed(o))
      note_other_writer(c, o, now_ms);
    else if (now_ms < o->yield.records_until_ms)
      o->yield.last_commit = msg_worker_last_commit(c, o);
    o->yield.data_version = version;
  }
  o->yield.looked_at_ms = now_ms;
}

int msg_worker_note_settled(msg_connection *c, const msg_opened *o, msg_err *err) {
  if (!o->yield.records_until_ms)
    return MSG_OK;
  sqlite3 *db = msg_connection_db(c);
  int64_t now_ms = msg_clock_mono_ms();
  if (now_ms >= o->yield.records_until_ms || now_ms >= o->yield.resumed_at_ms + STARVED_MS ||
      sqlite3_txn_state(db, o->schema) != SQLITE_TXN_WRITE)
    return MSG_OK;
  msg_err own = MSG_ERR_INIT;
  int rc = msg_worker_record_commit(c, o, &own);
  if (rc == MSG_OK || sqlite3_txn_state(db, o->schema) == SQLITE_TXN_WRITE)
    return MSG_OK;
  return msg_err_set(err, rc, "%s", own.text); /* SQLite has rolled the settlement back. */
}

int64_t msg_worker_short_pause_ms(const msg_opened *o, int64_t now_ms) {
  int64_t early_ms = o->yield.early_ms;
  int64_t left_ms = early_ms + SHORT_PAUSE_MS - (now_ms + early_ms) % SHORT_PERIOD_MS;
  return left_ms > 0 && now_ms < o->yield.shared_until_ms ? left_ms : 0;
}

static bool is_long_pause_due(const msg_opened *o, int64_t now_ms, int64_t busy_ms) {
  return now_ms / LONG_PERIOD_MS > o->yield.resumed_at_ms / LONG_PERIOD_MS &&
         busy_ms >= LONG_PERIOD_MS / 2;
}

bool msg_worker_expects_pause(const msg_opened *o, int64_t busy_since_ms) {
  const int64_t now_ms = msg_clock_mono_ms(), end_ms = now_ms + o->yield.early_ms + 1;
  return is_long_pause_due(o, end_ms, end_ms - busy_since_ms) ||
         msg_worker_short_pause_ms(o, now_ms) > 0 || msg_worker_short_pause_ms(o, end_ms) > 0;
}

static int64_t pause_ms(msg_connection *c, msg_opened *o, int64_t now_ms, int64_t busy_ms) {
  int64_t began_ms = o->yield.resumed_at_ms;
  if (busy_ms < SHORT_PERIOD_MS) {
    o->yield.data_version = 0; /* The commits that ended the wait met no busy worker. */
    return 0;
  }
  if (is_long_pause_due(o, now_ms, busy_ms))
    return LONG_PAUSE_MS;
  if (now_ms >= o->yield.looked_at_ms + SHORT_PERIOD_MS)
    look_for_other_writers(c, o, now_ms);
  /* The short pause begins so early that the next transaction does not reach into it. The estimate
   * rises slowly, because one round can include a checkpoint or a wait for the lock. */
  if (now_ms - began_ms <= o->yield.early_ms)
    o->yield.early_ms = now_ms > began_ms ? now_ms - began_ms : 0;
  else if (o->yield.early_ms < EARLY_MAX_MS)
    o->yield.early_ms++;
  return msg_worker_short_pause_ms(o, now_ms);
}

int64_t msg_worker_yield_ms(msg_connection *c, msg_opened *o, int64_t busy_ms) {
  if (!sqlite3_get_autocommit(msg_connection_db(c)))
    return busy_ms < SHORT_PERIOD_MS ? 0 : msg_worker_short_pause_ms(o, msg_clock_mono_ms());
  int64_t now_ms = msg_clock_mono_ms(), ms = pause_ms(c, o, now_ms, busy_ms);
  o->yield.resumed_at_ms = now_ms + ms;
  return ms;
}
