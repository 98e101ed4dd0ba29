#include "engine/node/registry.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/gate.h"
#include "base/mem.h"
#include "base/platform/library.h"
#include "base/thread.h"
#include "engine/node/copier.h"
#include "engine/node/node_int.h"
#include "store/health.h"

enum { LINGER_MS = 10000 };

typedef struct entry {
  /* immutable after add */
  msg_store *store;
  msg_cursor *cursor;
  /* The next four members are NULL unless the store is a server. */
  msg_copier *copier;
  msg_policy_cache *policies;
  msg_thread *keeper;
  msg_gate *changed; /* This wakes the keeper, and whoever waits for its end. */
  uint64_t serial;   /* grows: a walk goes on after the last one it saw */
  int process;       /* msg_fork_generation(): another one's is neither used nor freed */
  /* shared: guarded by the global lock */
  struct entry *next;
  char *key;              /* NULL: forgotten */
  int refs;               /* 0: waits for its thread to end, then it is closed */
  int64_t close_at_ms;    /* Unless this is 0, the store can be found until then without `refs`. */
  msg_settings *settings; /* Once this is set, the keeper refreshes the policies. */
  atomic_bool keeper_stops, keeper_has_ended, is_store_closed;
} entry;

/* Guarded by the global lock. */
static entry *entries;
static uint64_t last_serial;
static bool is_exiting;

static int start_once;
static int start_rc; /* immutable after start_once */

/* --- entries ------------------------------------------------------------------------------- */

static void ref_locked(entry *e) {
  e->refs++;
  e->close_at_ms = 0;
}

static entry *find_key_locked(const char *key, int process) {
  for (entry *e = entries; e; e = e->next)
    if (e->process == process && (e->refs > 0 || e->close_at_ms > msg_clock_mono_ms()) && e->key &&
        strcmp(e->key, key) == 0)
      return e;
  return NULL;
}

static entry *find_store_locked(const msg_store *store, int process) {
  for (entry *e = entries; e; e = e->next)
    if (e->process == process && e->refs > 0 && e->store == store)
      return e;
  return NULL;
}

static void unlink_locked(const entry *e) {
  entry **link = &entries;
  while (*link != e)
    link = &(*link)->next;
  *link = e->next;
}

/* Without its store. */
static void free_entry(entry *e) {
  msg_cursor_free(e->cursor);
  msg_copier_free(e->copier);
  msg_policy_cache_release(e->policies);
  msg_gate_free(e->changed);
  if (e->settings)
    msg_settings_clear(e->settings);
  msg_free(e->settings);
  msg_free(e->key);
  msg_free(e);
}

/* Returns false if one of the store's threads takes too long. */
static bool close_store(entry *e, int64_t deadline_ms) {
  if (e->is_store_closed)
    return true;
  bool copier_stopped = msg_copier_stop(e->copier, deadline_ms);
  bool cursor_stopped = msg_cursor_stop(e->cursor, deadline_ms);
  if (!msg_health_stop(e->store, deadline_ms) || !cursor_stopped || !copier_stopped)
    return false;
  msg_health *health = e->store->health;
  msg_copier_free(e->copier);
  e->copier = NULL;
  e->store->ops->store_close(e->store);
  msg_health_free(health);
  return e->is_store_closed = true;
}

/* This thread refreshes the policies of a server's store, and closes the store once it has been
 * unused for long enough. */
static void keep(void *arg) {
  entry *e = arg;
  bool has_expired = false;
  for (uint32_t seen; seen = msg_gate_read(e->changed), !e->keeper_stops;) {
    msg_global_lock();
    const int64_t close_at_ms = e->close_at_ms ? e->close_at_ms : MSG_NEVER;
    if (close_at_ms <= msg_clock_mono_ms()) {
      has_expired = true;
      e->close_at_ms = 0;
    }
    const msg_settings *settings = e->settings;
    msg_global_unlock();
    if (has_expired && close_store(e, msg_clock_mono_ms() + MSG_CURSOR_STOP_MS))
      break;
    const int64_t due_ms = has_expired ? msg_clock_mono_ms() + MSG_CURSOR_STOP_MS
                           : settings  ? msg_policy_cache_refresh(e->policies, e->store, settings)
                                       : MSG_NEVER;
    msg_gate_sleep(e->changed, seen, due_ms < close_at_ms ? due_ms : close_at_ms);
  }
  e->keeper_has_ended = true;
  msg_gate_move(e->changed);
}

static bool stop_keeper(entry *e, int64_t deadline_ms) {
  if (!e->keeper)
    return true;
  e->keeper_stops = true;
  msg_gate_move(e->changed);
  for (uint32_t seen; seen = msg_gate_read(e->changed), !e->keeper_has_ended;) {
    if (msg_clock_mono_ms() >= deadline_ms)
      return false;
    msg_gate_sleep(e->changed, seen, deadline_ms);
  }
  return true;
}

/* Closes an entry that nobody refers to and that is not linked; links it again if its thread takes
 * too long. */
static void close_entry(entry *e, int64_t deadline_ms) {
  if (stop_keeper(e, deadline_ms) && close_store(e, deadline_ms)) {
    msg_thread_join(e->keeper);
    free_entry(e);
    return;
  }
  msg_global_lock();
  e->next = entries;
  entries = e;
  msg_global_unlock();
}

static entry *take_abandoned(uint64_t after, int process) {
  msg_global_lock();
  entry *found = NULL;
  for (entry *e = entries; e; e = e->next)
    if (e->process == process && e->refs == 0 && !e->close_at_ms && e->serial > after &&
        (!found || e->serial < found->serial))
      found = e;
  if (found)
    unlink_locked(found);
  msg_global_unlock();
  return found;
}

/* Closes what was left behind because its thread took too long, if that has ended. */
static void reap(int process, int64_t deadline_ms) {
  uint64_t serial = 0;
  entry *e;
  while ((e = take_abandoned(serial, process))) {
    serial = e->serial;
    close_entry(e, deadline_ms);
  }
}

static entry *new_entry(const char *key, msg_store *store, int process) {
  entry *e = msg_zalloc(sizeof *e);
  if (!e)
    return NULL;
  e->store = store;
  e->process = process;
  e->refs = 1;
  e->key = msg_strdup(key);
  e->cursor = msg_cursor_new(store);
  bool is_complete = e->key && e->cursor;
  if (is_complete && msg_store_has(store, MSG_CAP_SERVER))
    is_complete = (e->copier = msg_copier_new()) && (e->policies = msg_policy_cache_new()) &&
                  (e->changed = msg_gate_new()) &&
                  msg_thread_start(&e->keeper, "msg-keeper", keep, e, NULL) == MSG_OK;
  if (!is_complete) {
    free_entry(e);
    return NULL;
  }
  return e;
}

/* --- the registry -------------------------------------------------------------------------- */

msg_store *msg_registry_find(const char *key) {
  int process = msg_fork_generation();
  msg_global_lock();
  entry *e = find_key_locked(key, process);
  if (e)
    ref_locked(e);
  msg_global_unlock();
  return e ? e->store : NULL;
}

int msg_registry_add(const char *key, msg_store *store, msg_store **out, msg_err *err) {
  int process = msg_fork_generation();
  reap(process, 0);
  entry *mine = new_entry(key, store, process);
  if (!mine) {
    store->ops->store_close(store);
    return msg_err_nomem(err);
  }
  msg_global_lock();
  entry *other = find_key_locked(key, process);
  if (other) {
    ref_locked(other);
  } else {
    mine->serial = ++last_serial;
    mine->next = entries;
    entries = mine;
  }
  msg_global_unlock();

  *out = other ? other->store : store;
  if (other)
    close_entry(mine, MSG_NEVER);
  return MSG_OK;
}

msg_cursor *msg_registry_cursor(msg_store *store) {
  int process = msg_fork_generation();
  msg_global_lock();
  entry *e = find_store_locked(store, process);
  if (e)
    e->refs++;
  msg_global_unlock();
  return e ? e->cursor : NULL;
}

/* The caller has a reference to the store. */
static entry *entry_of(const msg_store *store) {
  int process = msg_fork_generation();
  msg_global_lock();
  entry *e = find_store_locked(store, process);
  msg_global_unlock();
  return e;
}

msg_copier *msg_registry_copier(const msg_store *store) {
  const entry *e = entry_of(store);
  return e ? e->copier : NULL;
}

msg_policy_cache *msg_registry_policies(const msg_store *store) {
  const entry *e = entry_of(store);
  return e ? e->policies : NULL;
}

void msg_registry_refresh_policies(const msg_store *store, const msg_settings *settings) {
  entry *e = entry_of(store);
  msg_settings *copy = e->keeper ? msg_alloc(sizeof *copy) : NULL;
  if (!copy || msg_settings_copy(copy, settings) != MSG_OK) {
    msg_free(copy);
    return;
  }
  if (atomic_exchange(&e->policies->is_refreshed, true)) {
    msg_settings_clear(copy);
    msg_free(copy);
    return;
  }
  msg_global_lock();
  e->settings = copy;
  msg_global_unlock();
  msg_gate_move(e->changed);
}

bool msg_registry_is_empty_locked(void) {
  return !entries;
}

void msg_registry_ref(msg_store *store) {
  msg_registry_cursor(store);
}

void msg_registry_unref(msg_store *store) {
  entry *e = entry_of(store);
  const bool may_linger = e && e->keeper && !store->ops->has_unwritten(store);
  msg_global_lock();
  if (e && --e->refs > 0)
    e = NULL;
  if (e && may_linger && !is_exiting) {
    e->close_at_ms = msg_clock_mono_ms() + LINGER_MS;
    msg_gate_move(e->changed);
    e = NULL;
  }
  if (e)
    unlink_locked(e);
  msg_global_unlock();
  if (e)
    close_entry(e, msg_clock_mono_ms() + MSG_CURSOR_STOP_MS);
}

void msg_registry_inherit_locked(const msg_store *store, int parent, int child) {
  entry *e = find_store_locked(store, parent);
  if (e)
    e->process = child;
}

void msg_registry_forget(msg_store *store) {
  int process = msg_fork_generation();
  char *key = NULL;
  msg_global_lock();
  entry *e = find_store_locked(store, process);
  if (e) {
    key = e->key;
    e->key = NULL;
  }
  msg_global_unlock();
  msg_free(key);
}

/* --- walking ------------------------------------------------------------------------------- */

/* The oldest entry younger than `serial`, with a reference; NULL at the end. */
static entry *next_entry(uint64_t serial) {
  int process = msg_fork_generation();
  entry *found = NULL;
  msg_global_lock();
  for (entry *e = entries; e; e = e->next)
    if (e->process == process && e->refs > 0 && e->serial > serial &&
        (!found || e->serial < found->serial))
      found = e;
  if (found)
    found->refs++;
  msg_global_unlock();
  return found;
}

int msg_engine_cursors(msg_cursor_fn fn, void *arg) {
  int rc = MSG_OK;
  uint64_t serial = 0;
  entry *e;
  while (rc == MSG_OK && (e = next_entry(serial))) {
    msg_cursor_info row;
    msg_err error;
    serial = e->serial;
    msg_cursor_look(e->cursor, &row, &error);
    row.id = e->serial;
    row.object = e->store;
    rc = fn(arg, &row);
    msg_registry_unref(e->store);
  }
  return rc;
}

/* --- the process --------------------------------------------------------------------------- */

/* All are asked first, so that they end side by side. A child made by fork() inherits the handler,
 * but finds no entry of its own. */
static void at_exit(void) {
  const int process = msg_fork_generation();
  msg_cursor_exit();
  entry *e;
  msg_global_lock();
  is_exiting = true;
  for (e = entries; e; e = e->next)
    e->close_at_ms = 0;
  msg_global_unlock();
  for (uint64_t serial = 0; (e = next_entry(serial)); msg_registry_unref(e->store)) {
    serial = e->serial;
    msg_cursor_request_stop(e->cursor);
    msg_copier_stop(e->copier, 0);
    stop_keeper(e, 0);
  }
  int64_t deadline_ms = msg_clock_mono_ms() + MSG_CURSOR_STOP_MS;
  for (uint64_t serial = 0; (e = next_entry(serial)); msg_registry_unref(e->store)) {
    serial = e->serial;
    msg_cursor_stop(e->cursor, deadline_ms);
    msg_copier_stop(e->copier, deadline_ms);
    msg_health_stop(e->store, deadline_ms);
    stop_keeper(e, msg_health_get(e->store) == MSG_HEALTH_UP ? deadline_ms : 0);
    if (e->keeper_has_ended) {
      msg_thread_join(e->keeper);
      e->keeper = NULL;
    }
  }
  reap(process, deadline_ms);
}

static void start(void) {
  msg_fork_generation(); /* installs the handlers of fork */
  start_rc = msg_at_exit(at_exit) ? MSG_OK : MSG_NOMEM;
}

int msg_engine_start(msg_err *err) {
  msg_once(&start_once, start);
  return start_rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

int msg_engine_stop_first(msg_err *err) {
  return msg_at_exit(at_exit) ? MSG_OK : msg_err_nomem(err);
}
