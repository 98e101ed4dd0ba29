#include "engine/outbox/relays.h"

#include <string.h>

#include "base/mem.h"
#include "engine/node/node_int.h"
#include "engine/outbox/relay_state.h"

#define CLOSE_MS      1000 /* a close waits this long for the backlog to drain */
#define STOP_MS       100  /* and this long for a delivery under way */
#define FIRST_BATCHES 64   /* A new relay begins with this many, as it may find a backlog. */

static msg_relay *relays; /* guarded by the global lock */

msg_relay *msg_relays_next(msg_relay *previous, const msg_store *store) {
  const int generation = msg_fork_generation();
  msg_global_lock();
  msg_relay *r = previous ? previous->next : relays;
  while (r && (r->refs == 0 || r->generation != generation || (store && r->store != store)))
    r = r->next;
  if (r)
    r->refs++;
  msg_global_unlock();
  if (previous)
    msg_relay_release(previous);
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

/* Returns false if the thread still waits for the network after `timeout_ms`. */
static bool stop_thread(msg_relay *r, int64_t timeout_ms) {
  const msg_backlog *b = &r->backlog;
  int64_t deadline_ms = msg_clock_mono_ms() + timeout_ms;
  msg_mutex_lock(b->mtx);
  r->stop = true;
  msg_cond_broadcast(b->changed);
  while (!r->stopped &&
         msg_cond_wait_until(b->changed, b->mtx, r->delivering ? deadline_ms : MSG_NEVER))
    continue;
  bool stopped = r->stopped;
  msg_mutex_unlock(b->mtx);
  return stopped;
}

static void free_relay(msg_relay *r) {
  msg_thread_join(r->thread);
  msg_backlog_clear(&r->backlog);
  msg_settings_clear(&r->settings);
  msg_registry_unref(r->store);
  msg_free(r);
}

/* Frees the relays that nobody uses. Those whose thread has not ended wait for the next call. */
static void reap(int64_t timeout_ms) {
  int generation = msg_fork_generation();
  msg_relay *unused = NULL;
  msg_global_lock();
  for (msg_relay **link = &relays; *link;) {
    msg_relay *r = *link;
    if (r->refs > 0 || r->generation != generation) {
      link = &r->next;
      continue;
    }
    *link = r->next;
    r->next = unused;
    unused = r;
  }
  msg_global_unlock();
  while (unused) {
    msg_relay *r = unused;
    unused = r->next;
    if (stop_thread(r, timeout_ms)) {
      free_relay(r);
      continue;
    }
    msg_global_lock();
    r->next = relays;
    relays = r;
    msg_global_unlock();
  }
}

/* Stops the threads before the driver's exit handlers run. What they leave stays in the files. */
static void stop_at_exit(void) {
  int generation = msg_fork_generation();
  int64_t deadline_ms = msg_clock_mono_ms() + CLOSE_MS;
  msg_global_lock();
  for (msg_relay *r = relays; r; r = r->next) {
    if (r->generation != generation || r->refs == 0)
      continue;
    r->refs++; /* This keeps the relay in the list. */
    msg_global_unlock();
    await_at_exit(r, deadline_ms);
    stop_thread(r, STOP_MS);
    msg_thread_detach(r->thread); /* The reference stays, so nobody will join it. */
    msg_global_lock();
  }
  msg_global_unlock();
  reap(STOP_MS);
}

/* Takes a reference to the matching relay. If there is none, `made` (or NULL) becomes it. */
static msg_relay *share(const msg_store *store, const msg_outbox_file *file, msg_relay *made) {
  int generation = msg_fork_generation();
  msg_global_lock();
  msg_relay *r = relays;
  while (r && (r->refs == 0 || r->generation != generation || r->store != store ||
               r->backlog.file.identity != file->identity ||
               r->backlog.file.read_only != file->read_only ||
               strcmp(r->backlog.file.path, file->path) != 0))
    r = r->next;
  if (made) {
    made->next = relays;
    relays = made;
  }
  r = r ? r : made;
  if (r)
    r->refs++;
  msg_global_unlock();
  return r;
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

  msg_atexit_once(&exit_once, stop_at_exit);
  msg_relay *r = msg_zalloc(sizeof *r);
  if (!r)
    return msg_err_nomem(err);
  msg_registry_ref(store);
  r->store = store;
  r->queue_id = store->queue_id;
  r->generation = msg_fork_generation();
  r->retry.window_parts = FIRST_BATCHES;
  int rc = msg_settings_copy(&r->settings, settings) == MSG_OK
               ? msg_backlog_init(&r->backlog, ops, &identified, address, err)
               : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_thread_start(&r->thread, "msg-relay", msg_relay_run, r, err);
  if (rc != MSG_OK) {
    free_relay(r);
    return rc;
  }
  *out = share(store, &identified, r);
  reap(0);
  return MSG_OK;
}

void msg_relay_finish(msg_relay *relay) {
  msg_backlog *b = &relay->backlog;
  msg_outbox_table *table;
  msg_global_lock();
  bool last = relay->refs == 1;
  msg_global_unlock();
  if (!last)
    return;
  if (!msg_relay_await_deferred(relay) && msg_health_require(relay->store, NULL) == MSG_OK)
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
  if (relay->refs == 1) {
    msg_global_unlock();
    msg_relay_await_deferred(relay);
    msg_global_lock();
  }
  bool last = --relay->refs == 0;
  msg_global_unlock();
  if (last)
    reap(STOP_MS);
}
