#include "ext/connection/connection.h"

#include <string.h>

#include "base/mem.h"
#include "base/process.h"
#include "base/thread.h"
#include "engine/dispatch/producer.h"
#include "engine/monitor/monitor.h"
#include "engine/monitor/traffic.h"
#include "engine/node/registry.h"
#include "engine/worker/renewal.h"
#include "ext/connection/files.h"
#include "ext/connection/intake.h"
#include "ext/connection/state.h"

/* guarded by the global lock: the connections of this process */
static msg_connection *connections;
static int64_t last_serial;

/* --- life ---------------------------------------------------------------------------------- */

/* Our threads allocate through SQLite, also after the last connection has closed. If one of them
 * held the allocator's mutex at a fork, every call of SQLite would hang in the child. Another copy
 * of this library may have taken the mutex for the same fork, so the wait is limited. */
static void hold_allocator(bool before_fork) {
  enum { WAIT_MS = 1000 };
  static sqlite3_mutex *held; /* The global lock guards this. */
  if (!before_fork) {
    sqlite3_mutex_leave(held);
    held = NULL;
    return;
  }
  if (!connections && msg_registry_is_empty_locked())
    return;
  sqlite3_mutex *mutex = sqlite3_mutex_alloc(SQLITE_MUTEX_STATIC_MEM);
  const int64_t deadline_ms = msg_clock_mono_ms() + WAIT_MS;
  while (sqlite3_mutex_try(mutex) != SQLITE_OK) {
    if (msg_clock_mono_ms() >= deadline_ms)
      return;
    msg_clock_sleep_ms(1);
  }
  held = mutex;
}

int msg_connection_new(sqlite3 *db, msg_connection **out, msg_err *err) {
  msg_connection *c = msg_zalloc(sizeof *c);
  if (!c)
    return msg_err_nomem(err);
  c->db = db;
  c->refs = 1;
  c->generation = c->first_generation = msg_fork_generation();
  int rc = msg_files_list(c, err);
  if (rc != MSG_OK) {
    msg_free(c);
    return rc;
  }
  msg_global_lock();
  c->serial = ++last_serial;
  c->next = connections;
  connections = c;
  msg_fork_set_hook_locked(hold_allocator);
  msg_global_unlock();
  *out = c;
  return MSG_OK;
}

msg_connection *msg_connection_find(sqlite3 *db) {
  msg_global_lock();
  msg_connection *c = connections;
  while (c && c->db != db)
    c = c->next;
  msg_global_unlock();
  return c;
}

static msg_connection *find_serial_locked(int64_t serial) {
  msg_connection *c = connections;
  while (c && c->serial != serial)
    c = c->next;
  return c;
}

bool msg_connection_wake(int64_t serial) {
  int generation = msg_fork_generation();
  msg_global_lock();
  msg_connection *c = find_serial_locked(serial);
  bool is_found = c && c->first_generation == generation;
  if (is_found)
    msg_waker_set_locked(&c->waker);
  msg_global_unlock();
  return is_found;
}

/* A closing connection holds its mutex until it has left the list. */
msg_connection *msg_connection_try_enter(int64_t serial, bool *is_busy) {
  msg_global_lock();
  msg_connection *c = find_serial_locked(serial);
  sqlite3_mutex *mutex = c ? sqlite3_db_mutex(c->db) : NULL;
  *is_busy = c && (!mutex || sqlite3_mutex_try(mutex) != SQLITE_OK);
  msg_global_unlock();
  return *is_busy ? NULL : c;
}

static void unlist(msg_connection *c) {
  msg_global_lock();
  msg_connection **at = &connections;
  while (*at && *at != c)
    at = &(*at)->next;
  if (*at)
    *at = c->next;
  msg_global_unlock();
}

bool msg_connection_forked(const msg_connection *c) {
  return c->generation != msg_fork_generation();
}

void msg_connection_ref(msg_connection *c) {
  c->refs++;
}

int msg_connection_open_channel(msg_connection *c, msg_opened *o, const msg_outbox_ops *ops,
                                const char *cluster, bool read_only, msg_err *err) {
  if (!c->txn.ops)
    c->txn = (msg_txn){
        .ops = ops, .host = c->db, .enlist = msg_undo_enlist, .arg = c, .warn = msg_log_warning};
  return msg_channel_open(&c->txn, o->node, o->session, cluster, read_only, &o->channel, err);
}

static const char *refusal(const msg_opened *o, bool closing) {
  const char *reason = o->adapter->refusal ? o->adapter->refusal(o, closing) : NULL;
  if (reason || msg_store_has(msg_node_store(o->node), MSG_CAP_OWN))
    return reason;
  return "the database has no file on disk";
}

const char *msg_opened_refusal(const msg_opened *o) {
  return refusal(o, false);
}

void msg_opened_free(msg_opened *o) {
  msg_err lost = MSG_ERR_INIT;
  if (o->producer && msg_producer_drain(o->producer, NULL, &lost) != MSG_OK)
    msg_log_warning(lost.text);
  msg_intake_free(o->intake);
  msg_producer_close(o->producer);
  msg_renewal_close(o->renewal);
  msg_monitor_stop(o->monitor);
  msg_traffic_free(o->traffic);
  msg_channel_close(o->channel);
  if (o->aside)
    o->aside->ops->session_close(o->aside);
  if (o->session)
    o->session->ops->session_close(o->session);
  if (o->attached)
    msg_node_detach(o->node);
  msg_cache_free(o->cache);
  if (o->node)
    msg_node_close(o->node);
  if (o->adapter->close)
    o->adapter->close(o);
  msg_free(o->beside);
  msg_free(o->unfinished);
  msg_free(o);
}

static void connection_free(msg_connection *c) {
  unlist(c);
  msg_files_unlist(c);
  if (msg_connection_forked(c))
    return; /* threads, locks and files behind it are the parent's */
  msg_undo_clear(c);
  msg_nested_close(c);
  while (c->nodes) {
    msg_opened *o = c->nodes;
    c->nodes = o->next;
    msg_opened_free(o);
  }
  for (size_t i = 0; i < MSG_CLOSED_NAMES; i++)
    msg_free(c->closed[i]);
  msg_verdicts_clear(&c->verdicts);
  msg_free(c->help);
  msg_free(c);
}

void msg_connection_unref(void *connection) {
  msg_connection *c = connection;
  if (c && --c->refs == 0)
    connection_free(c);
}

msg_registration *msg_registration_new(msg_connection *c, const void *def) {
  msg_registration *r = msg_alloc(sizeof *r);
  if (!r)
    return NULL;
  *r = (msg_registration){c, def};
  msg_connection_ref(c);
  return r;
}

void msg_registration_free(void *registration) {
  msg_connection_unref(((msg_registration *)registration)->c);
  msg_free(registration);
}

int msg_connection_add_help(msg_connection *c, msg_help help) {
  if (msg_grow(&c->help, &c->help_capacity, c->help_count + 1, sizeof help) != MSG_OK)
    return SQLITE_NOMEM;
  if (help.summary)
    c->help[c->help_count++] = help;
  return SQLITE_OK;
}

sqlite3 *msg_connection_db(msg_connection *c) {
  return c->db;
}

/* --- what is kept -------------------------------------------------------------------------- */

/* The row of a node that nobody can name again, or that lives by its announcements. By a short-
 * lived connection of our own that does not wait: the host is closing. */
static void withdraw(msg_opened *o) {
  msg_store *store = msg_node_store(o->node);
  msg_call call = {0};
  bool leaves = msg_node_automatic(o->node) ||
                ((store->ops->caps(store) & MSG_CAP_TEND) && msg_node_is_last(o->node));
  leaves = leaves && o->announced;
  if (!(leaves || o->cache) || refusal(o, true))
    return;
  if (msg_node_open_session(o->node, 0, &call.session, NULL) == MSG_OK) {
    call.session->is_optional = o->channel && o->channel->knows_queue;
    msg_cache_withdraw(o->cache, &call);
    if (leaves)
      msg_node_withdraw(o->node, &call, NULL);
    call.session->ops->session_close(call.session);
  }
  o->announced = false;
}

static void leave(msg_opened *o) {
  msg_intake_disconnect(o->intake);
  msg_renewal_close(o->renewal);
  o->renewal = NULL;
  msg_monitor_stop(o->monitor);
  o->monitor = NULL;
  msg_channel_finish(o->channel);
  withdraw(o);
  if (o->aside)
    o->aside->ops->session_close(o->aside);
  o->aside = NULL;
  if (o->attached)
    msg_node_detach(o->node);
  o->attached = false;
}

void msg_connection_drop_kept(msg_connection *c) {
  msg_nested_release(c);
  for (msg_opened *o = c->nodes; o; o = o->next)
    if (msg_session_is_local(o->session))
      o->session->ops->transaction.session_release(o->session);
}

void msg_connection_release(msg_connection *c) {
  msg_connection_drop_kept(c);
  for (msg_opened *o = c->nodes; o && !msg_connection_forked(c); o = o->next)
    leave(o);
}

void msg_connection_table_up(msg_connection *c) {
  c->up++;
}

/* What a statement of a closing connection still used is given back behind the owner. */
void msg_connection_table_down(msg_connection *c) {
  msg_nested_release(c); /* The kept marker would hide that the temp tables have gone. */
  if (--c->up == 0 && !c->owner_up)
    msg_connection_release(c);
}
