#include "engine/outbox/relays.h"

#include <string.h>

#include "base/mem.h"
#include "engine/node/node_int.h"
#include "engine/outbox/relay_state.h"

#define CLOSE_MS      1000 /* a close waits this long for the backlog to drain */
#define STOP_MS       100  /* and this long for a delivery under way */
#define FIRST_BATCHES 64   /* A new relay begins with this many, as it may find a backlog. */

static msg_relay *relays; /* guarded by the global lock */

static void unref(msg_relay *r) {
  msg_store *store = r->store;
  msg_global_lock();
  const bool is_last = --r->refs == 0;
  msg_global_unlock();
  if (is_last)
    msg_registry_unref(store);
}

msg_relay *msg_relays_next(msg_relay *previous, const msg_store *store) {
  const int generation = msg_fork_generation();
  msg_global_lock();
  msg_relay *r = previous ? previous->next : relays;
  while (r && (r->generation != generation || r->stop || (store && r->store != store)))
    r = r->next;
  if (r)
    r->refs++;
  msg_global_unlock();
  if (previous)
    unref(previous);
  return r;
}

static void await_at_exit(msg_relay *r, int64_t deadline_ms) {
  msg_relay_await_deferred(r);
  const int64_t left_ms = deadline_ms - msg_clock_mono_ms();
  msg_relay_wait(r, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY, left_ms > 0 ? left_ms : 0, NULL, NULL);
}

static size_t count_own(const msg_relay *r, const msg_entry *entry) {
  size_t n = 0;
  for (; entry; entry = entry->next)
    n += msg_relay_is_writer(r, &entry->row.writer);
  return n;
}

void msg_relays_drain(msg_relays_fn fn, void *arg) {
  const int64_t deadline_ms = msg_clock_mono_ms() + CLOSE_MS;
  for (msg_relay *r = NULL; (r = msg_relays_next(r, NULL));) {
    const msg_backlog *b = &r->backlog;
    await_at_exit(r, deadline_ms);
    msg_mutex_lock(b->mtx);
    const size_t n = count_own(r, b->waiting.first) + count_own(r, b->refused.first);
    msg_mutex_unlock(b->mtx);
    if (n > 0)
      fn(arg, b->file.path, n);
  }
}

/* --- starting and stopping ----------------------------------------------------------------- */

static void run(void *arg) {
  msg_relay *r = arg;
  const msg_backlog *b = &r->backlog;
  msg_relay_run(r);
  unref(r);
  msg_mutex_lock(b->mtx);
  r->stopped = true;
  msg_cond_broadcast(b->changed);
  msg_mutex_unlock(b->mtx);
}

/* A thread that waits for the network gets only a moment. */
static void stop_thread(msg_relay *r) {
  const msg_backlog *b = &r->backlog;
  const int64_t deadline_ms = msg_clock_mono_ms() + STOP_MS;
  msg_mutex_lock(b->mtx);
  r->stop = true;
  msg_cond_broadcast(b->changed);
  while (!r->stopped &&
         msg_cond_wait_until(b->changed, b->mtx, r->delivering ? deadline_ms : MSG_NEVER))
    continue;
  msg_mutex_unlock(b->mtx);
}

static void free_relay(msg_relay *r) {
  msg_thread_join(r->thread);
  msg_backlog_clear(&r->backlog);
  msg_settings_clear(&r->settings);
  msg_free(r);
}

/* Frees the relays whose threads have ended. */
static void reap(void) {
  const int generation = msg_fork_generation();
  msg_relay *ended = NULL;
  msg_global_lock();
  for (msg_relay **link = &relays; *link;) {
    msg_relay *r = *link;
    if (r->refs > 0 || r->generation != generation) {
      link = &r->next;
      continue;
    }
    *link = r->next;
    r->next = ended;
    ended = r;
  }
  msg_global_unlock();
  for (msg_relay *next; ended; ended = next) {
    next = ended->next;
    free_relay(ended);
  }
}

/* Stops the threads before the driver's exit handlers run. What they leave stays in the files. */
static void stop_at_exit(void) {
  const int64_t deadline_ms = msg_clock_mono_ms() + CLOSE_MS;
  for (msg_relay *r = NULL; (r = msg_relays_next(r, NULL));) {
    await_at_exit(r, deadline_ms);
    stop_thread(r);
    msg_thread_detach(r->thread);
    msg_global_lock();
    r->refs++; /* This reference stays, so nobody will join the thread. */
    msg_global_unlock();
  }
  reap();
}

static bool add_user_locked(msg_relay *r) {
  msg_mutex_lock(r->backlog.mtx);
  const bool is_running = !r->stop;
  r->is_unused = r->is_unused && !is_running;
  msg_mutex_unlock(r->backlog.mtx);
  r->users += is_running;
  r->refs += is_running;
  return is_running;
}

/* Adds a user to the matching relay. If there is none, `made` (or NULL) becomes it. */
static msg_relay *share(const msg_store *store, const msg_outbox_file *file, msg_relay *made) {
  int generation = msg_fork_generation();
  msg_global_lock();
  msg_relay *r = relays;
  while (r && (r->generation != generation || r->store != store ||
               r->backlog.file.identity != file->identity ||
               r->backlog.file.read_only != file->read_only ||
               strcmp(r->backlog.file.path, file->path) != 0 || !add_user_locked(r)))
    r = r->next;
  if (made) {
    made->next = relays;
    relays = made;
    made->stop = r != NULL;
  }
  msg_global_unlock();
  return r ? r : made;
}

int msg_relay_acquire(msg_store *store, const msg_settings *settings, const msg_outbox_ops *ops,
                      const msg_outbox_file *file, const msg_address *address, msg_relay **out,
                      msg_err *err) {
  static bool exit_once;
  msg_outbox_file identified = *file;
  ops->identify(&identified);
  *out = share(store, &identified, NULL);
  if (*out)
    return MSG_OK;

  reap();
  msg_atexit_once(&exit_once, stop_at_exit);
  msg_relay *r = msg_zalloc(sizeof *r);
  if (!r)
    return msg_err_nomem(err);
  r->store = store;
  r->users = 1;
  r->refs = 2;
  r->queue_id = store->queue_id;
  r->generation = msg_fork_generation();
  r->retry.window_parts = FIRST_BATCHES;
  int rc = msg_settings_copy(&r->settings, settings) == MSG_OK
               ? msg_backlog_init(&r->backlog, ops, &identified, address, err)
               : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_thread_start(&r->thread, "msg-relay", run, r, err);
  if (rc != MSG_OK) {
    free_relay(r);
    return rc;
  }
  msg_registry_ref(store);
  if ((*out = share(store, &identified, r)) != r) /* Another thread was faster. */
    msg_relay_release(r);
  return MSG_OK;
}

void msg_relay_finish(msg_relay *relay) {
  msg_backlog *b = &relay->backlog;
  msg_outbox_table *table;
  msg_global_lock();
  bool last = relay->users == 1;
  msg_global_unlock();
  if (!last)
    return;
  /* If the server may be away, the thread goes on alone, and only the exit waits for it. */
  if (msg_health_get(relay->store) == MSG_HEALTH_UP && !msg_relay_await_deferred(relay))
    msg_relay_wait(relay, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY, CLOSE_MS, NULL, NULL);
  msg_mutex_lock(b->mtx);
  bool delivered = relay->deliveries > 0;
  msg_mutex_unlock(b->mtx);
  if (delivered && !b->file.read_only &&
      b->ops->open(NULL, &b->file, &b->address, MSG_OUTBOX_WRITE, 0, &table, NULL) == MSG_OK) {
    msg_backlog_clean(b, table, SIZE_MAX, NULL);
    b->ops->record(table, NULL); /* An offline node may have committed before it knew the id. */
    b->ops->close(table);
  }
}

void msg_relay_release(msg_relay *relay) {
  msg_global_lock();
  /* If two connections close at once, msg_relay_finish takes neither for the last. */
  const bool is_last = --relay->users == 0;
  msg_global_unlock();
  if (is_last && msg_health_get(relay->store) == MSG_HEALTH_UP)
    msg_relay_await_deferred(relay);
  msg_global_lock();
  msg_mutex_lock(relay->backlog.mtx);
  relay->is_unused = relay->users == 0;
  const bool stops = msg_relay_is_done_locked(relay);
  relay->stop = relay->stop || stops;
  msg_mutex_unlock(relay->backlog.mtx);
  msg_global_unlock();
  if (stops)
    stop_thread(relay);
  unref(relay);
  reap();
}
