/* watch.c - waits for commits that concern waiters, without a write, and without a lock between two
 * looks.
 *
 * Most such commits give a signal (db/signal.h). A slow poll finds the others, such as those of
 * a process that was killed before its signal. What changes without a commit is known beforehand:
 * the next deadline of the store, and the processes that own claims. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/notify.h"
#include "base/str.h"
#include "store/local/db/local.h"
#include "store/local/db/signal.h"
#include "store/local/watch/upcoming.h"

/* A look that met a lock is repeated after this long. */
#define LOCKED_RETRY_MS 50

typedef struct local_watch {
  msg_watch base;
  /* immutable after open */
  msg_local_store *store;
  msg_notify *notify;
  /* cursor thread only */
  sqlite3 *db;
  sqlite3_stmt *version_stmt;
  int64_t version;           /* data_version; -1 not known */
  bool fresh;                /* nothing reported yet */
  int64_t poll_ms;           /* This is the monotonic time of the next slow poll. */
  uint64_t digest;           /* This is upcoming.digest as the last slow poll found it. */
  int64_t signalled_version; /* This is the data_version that confirm_signal read last. */
  msg_local_upcoming upcoming;
  /* shared: guarded by mtx */
  msg_mutex *mtx;
  msg_cond *turn; /* muted, rung or touching changed */
  bool muted, rung;
  bool touching; /* the cursor thread reads the file */
} local_watch;

static int fail(local_watch *w, int sqlite_rc, msg_err *err) {
  return msg_local_error(w->db, "main", msg_show(w->store->path).s, sqlite_rc, "watch", err);
}

/* ---- mute ---- */

/* Before the file is touched; waits while muted. False: rung. */
static bool touch(local_watch *w) {
  msg_mutex_lock(w->mtx);
  while (w->muted && !w->rung)
    msg_cond_wait_until(w->turn, w->mtx, MSG_NEVER);
  w->touching = !w->rung;
  bool allowed = w->touching;
  msg_mutex_unlock(w->mtx);
  return allowed;
}

static void untouch(local_watch *w) {
  msg_mutex_lock(w->mtx);
  w->touching = false;
  msg_cond_broadcast(w->turn);
  msg_mutex_unlock(w->mtx);
}

void msg_local_watch_mute(msg_watch *base, bool muted) {
  local_watch *w = (local_watch *)base;
  msg_mutex_lock(w->mtx);
  w->muted = muted;
  msg_cond_broadcast(w->turn);
  while (w->muted && w->touching)
    msg_cond_wait_until(w->turn, w->mtx, MSG_NEVER);
  msg_mutex_unlock(w->mtx);
}

/* ---- looks ---- */

/* Sets *version to -1 if the file is locked. */
static int read_version(local_watch *w, int64_t *version, msg_err *err) {
  int rc = SQLITE_OK;
  *version = -1;
  if (!w->version_stmt)
    rc = sqlite3_prepare_v3(w->db, "PRAGMA main.data_version", -1, SQLITE_PREPARE_PERSISTENT,
                            &w->version_stmt, NULL);
  if (rc == SQLITE_OK && sqlite3_step(w->version_stmt) == SQLITE_ROW)
    *version = sqlite3_column_int64(w->version_stmt, 0);
  if (rc == SQLITE_OK)
    rc = sqlite3_reset(w->version_stmt);
  return rc == SQLITE_OK || msg_local_passes(rc) ? MSG_OK : fail(w, rc, err);
}

/* Ask again what will change without a commit. */
static int refresh(local_watch *w, msg_err *err) {
  return msg_local_upcoming_read(&w->upcoming, w->db, w->store->path, err);
}

/* Only this function moves w->digest. A refresh after a signal may come later than the waiters'
 * look, and would hide a commit between the two. */
static int slow_poll(local_watch *w, int64_t now_ms, bool *changed, msg_err *err) {
  int64_t version;
  int rc = read_version(w, &version, err);
  if (rc == MSG_OK && version >= 0 && version != w->version)
    rc = refresh(w, err);
  bool locked = version < 0 || (version != w->version && w->upcoming.stale);
  w->poll_ms = now_ms + (locked ? LOCKED_RETRY_MS : MSG_LOCAL_SLOW_POLL_MS);
  if (rc != MSG_OK || locked)
    return rc;
  *changed = *changed || w->upcoming.digest != w->digest;
  w->digest = w->upcoming.digest;
  w->version = version;
  return MSG_OK;
}

/* A poll of the file's times also sees checkpoints, and sees each signal twice. */
static int confirm_signal(local_watch *w, bool *changed, msg_err *err) {
  int64_t version;
  int rc = read_version(w, &version, err);
  *changed = w->fresh || version < 0 || version != w->signalled_version;
  w->signalled_version = version;
  return rc;
}

static int still_there(local_watch *w, msg_err *err) {
  int moved = 0;
  if (msg_file_is_still(w->store->path, &w->store->id)) {
    if (sqlite3_file_control(w->db, "main", SQLITE_FCNTL_HAS_MOVED, &moved) != SQLITE_OK)
      moved = 0;
    if (!moved)
      return MSG_OK;
  }
  return msg_err_set(err, MSG_UNAVAILABLE,
                     "the file %s was moved, removed or replaced: close the connection and open it "
                     "again",
                     msg_show(w->store->path).s);
}

/* ---- waiting ---- */

static int64_t sooner(int64_t a, int64_t b) {
  return a < b ? a : b;
}

static int asked_to_stop(msg_err *err) {
  return msg_err_set(err, MSG_SHUTDOWN, "the cursor thread was asked to stop");
}

/* Does what is due. A signal is passed on before the file is read, so that no job has to wait. */
static int look(local_watch *w, bool signalled, bool *changed, msg_err *err) {
  if (!touch(w))
    return asked_to_stop(err);
  int64_t now_ms = msg_clock_mono_ms();
  bool polls = now_ms >= w->poll_ms;
  *changed = signalled;
  int rc = signalled || polls ? still_there(w, err) : MSG_OK;
  if (rc == MSG_OK && signalled && msg_notify_polls(w->notify))
    rc = confirm_signal(w, changed, err);
  if (rc == MSG_OK && polls)
    rc = slow_poll(w, now_ms, changed, err);
  if (rc == MSG_OK && !*changed && w->upcoming.stale)
    rc = refresh(w, err);
  untouch(w);
  return rc;
}

/* Waits once, and looks if there is a reason. */
static int watch_round(local_watch *w, int64_t deadline_ms, bool *changed, msg_err *err) {
  int64_t now_ms = msg_clock_mono_ms();
  int64_t wait_ms = sooner(sooner(w->poll_ms, deadline_ms) - now_ms,
                           msg_local_upcoming_wait_ms(&w->upcoming, now_ms));
  if (w->upcoming.stale)
    wait_ms = sooner(wait_ms, LOCKED_RETRY_MS);
  enum msg_notice notice = msg_notify_wait(w->notify, wait_ms > 0 ? wait_ms : 0);
  if (notice == MSG_NOTIFY_STOPPED)
    return asked_to_stop(err);
  int rc = look(w, notice == MSG_NOTIFY_SIGNAL, changed, err);
  if (rc == MSG_OK && msg_local_upcoming_came(&w->upcoming, msg_clock_mono_ms()))
    *changed = true;
  return rc;
}

int msg_local_watch_next(msg_watch *base, int64_t deadline_mono_ms, msg_event *out, msg_err *err) {
  local_watch *w = (local_watch *)base;
  bool changed = false;
  int rc = look(w, w->fresh, &changed, err); /* Nobody knows what came before the first look. */
  while (rc == MSG_OK && !changed) {
    rc = watch_round(w, deadline_mono_ms, &changed, err);
    if (rc == MSG_OK && !changed && msg_clock_mono_ms() >= deadline_mono_ms)
      return MSG_TIMEOUT;
  }
  if (rc != MSG_OK)
    return rc;
  w->fresh = false;
  w->upcoming.stale = true;
  memset(out, 0, sizeof *out);
  msg_message_init(&out->message);
  out->kind = MSG_EVENT_CHANGED;
  return MSG_OK;
}

void msg_local_watch_wake(msg_watch *base) {
  local_watch *w = (local_watch *)base;
  msg_notify_stop(w->notify);
  msg_mutex_lock(w->mtx);
  w->rung = true;
  msg_cond_broadcast(w->turn);
  msg_mutex_unlock(w->mtx);
}

static const struct msg_watch_ops WATCH_OPS = {
    .watch_next = msg_local_watch_next,
    .watch_wake = msg_local_watch_wake,
    .watch_mute = msg_local_watch_mute,
    .watch_info = msg_local_watch_info,
    .watch_close = msg_local_watch_close,
};

/* ---- life ---- */

int msg_local_watch_open(msg_store *base, const msg_settings *settings, msg_watch **out,
                         msg_err *err) {
  msg_local_store *store = (msg_local_store *)base;
  if (!store->path[0])
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "a database in memory has no other connection to watch");
  local_watch *w = msg_zalloc(sizeof *w);
  if (!w)
    return msg_err_nomem(err);
  w->base.ops = &WATCH_OPS;
  w->store = store;
  w->version = -1;
  msg_local_upcoming_init(&w->upcoming);
  w->fresh = true;
  w->mtx = msg_mutex_new();
  w->turn = msg_cond_new();
  int rc = w->mtx && w->turn ? MSG_OK : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_notify_new(store->path, &store->id, settings->poll_pause_ms, &w->notify, err);
  if (rc == MSG_OK)
    rc = msg_local_connect(store, false, &w->db, err);
  if (rc == MSG_OK)
    rc = still_there(w, err);
  if (rc != MSG_OK) {
    msg_local_watch_close(&w->base);
    return rc;
  }
  *out = &w->base;
  return MSG_OK;
}

void msg_local_watch_info(const msg_watch *base, msg_watch_info *out) {
  const local_watch *w = (const local_watch *)base;
  out->what = w->store->path;
  out->how = msg_notify_how(w->notify);
  out->token_age_ms = -1;
}

void msg_local_watch_close(msg_watch *base) {
  local_watch *w = (local_watch *)base;
  if (!w)
    return;
  sqlite3_finalize(w->version_stmt);
  msg_local_upcoming_clear(&w->upcoming);
  sqlite3_close_v2(w->db);
  msg_notify_free(w->notify);
  msg_cond_free(w->turn);
  msg_mutex_free(w->mtx);
  msg_free(w);
}
