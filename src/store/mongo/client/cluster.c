#include "store/mongo/client/cluster.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/gate.h"
#include "base/mem.h"
#include "base/platform/library.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/timeout.h"
#include "store/mongo/client/transaction_leftovers.h"

/* A server that refused a connection is tried again after this time, unless the connection string
 * has heartbeatFrequencyMS. libmongoc would wait 10 s. */
#define HEARTBEAT_MS 1000
/* PoppyDB refuses the `hello` of a heartbeat, which comes as an OP_QUERY. libmongoc would then
 * close all connections, and the server would end their cursors. */
#define NO_HEARTBEAT_MS INT32_MAX
/* PoppyDB needs about ten seconds to count 100,000 messages, and is silent meanwhile. */
#define POPPYDB_SOCKET_MS 60000
/* How long a change stream's reply may be overdue. */
#define ANSWER_MS 4000

typedef struct known_queue {
  struct known_queue *next;
  msg_mongo_identity identity;
  char *database, *name;
} known_queue;

typedef struct entry {
  msg_mongo_cluster cluster;
  /* These fields are immutable once the entry is listed. */
  char *key;      /* The key holds the password and must never be shown. */
  int generation; /* msg_fork_generation of the owning process */
  bool tls;
  msg_thread *closer;
  msg_gate *changed; /* Wakes the closer. */
  /* The global lock guards these fields. */
  struct entry *next;
  known_queue *queues;
  uint32_t users;
  int64_t close_at_ms; /* Monotonic; applies while there are no users. */
  bool retired, closed;
  bool detached; /* The process is exiting, and nobody will join the closer. */
} entry;

static entry *entries; /* The global lock guards this list. */

/* ---- closing ---- */

static void destroy_pools(entry *e) {
  mongoc_client_pool_destroy(e->cluster.long_transactions);
  mongoc_client_pool_destroy(e->cluster.cursors);
  mongoc_client_pool_destroy(e->cluster.operations);
}

/* The closer thread. Destroying a pool waits up to half a second for libmongoc's monitor threads,
 * and longer for a server that is away, so no caller does that itself. */
static void close_when_idle(void *arg) {
  entry *e = arg;
  for (;;) {
    uint32_t seen = msg_gate_read(e->changed);
    msg_global_lock();
    int64_t close_at_ms = e->users > 0 ? MSG_NEVER : e->close_at_ms;
    bool closing = e->users == 0 && (e->retired || close_at_ms <= msg_clock_mono_ms());
    e->retired = e->retired || closing;
    msg_global_unlock();
    if (closing)
      break;
    msg_gate_sleep(e->changed, seen, close_at_ms);
  }
  destroy_pools(e);
  msg_global_lock();
  e->closed = true;
  msg_global_unlock();
}

static void free_queues(known_queue *q) {
  for (known_queue *next; q; q = next) {
    next = q->next;
    msg_free(q->database);
    msg_free(q->name);
    msg_free(q);
  }
}

static void free_entry(entry *e) {
  msg_thread_join(e->closer);
  free_queues(e->queues);
  msg_gate_free(e->changed);
  msg_free(e->key);
  msg_free(e);
}

/* Frees the entries whose pools are closed. At exit, unused TLS pools are closed first, because
 * their threads must not outlive the TLS library. Other pools simply end with the process. */
static void collect(bool exiting) {
  int generation = msg_fork_generation();
  entry *done = NULL;
  msg_global_lock();
  for (entry **link = &entries; *link;) {
    entry *e = *link;
    bool ours = e->generation == generation && !e->detached;
    if (ours && (e->closed || (exiting && e->tls && e->users == 0))) {
      e->retired = true;
      msg_gate_move(e->changed);
      *link = e->next;
      e->next = done;
      done = e;
    } else {
      if (ours && exiting) {
        msg_thread_detach(e->closer);
        e->detached = true;
      }
      link = &e->next;
    }
  }
  msg_global_unlock();
  while (done) {
    entry *next = done->next;
    free_entry(done);
    done = next;
  }
}

void msg_mongo_cluster_retire(msg_mongo_cluster *cluster) {
  msg_global_lock();
  ((entry *)cluster)->retired = true;
  msg_global_unlock();
}

void msg_mongo_cluster_release(msg_mongo_cluster *cluster, int64_t linger_ms) {
  entry *e = (entry *)cluster;
  if (!e || e->generation != msg_fork_generation())
    return;
  msg_global_lock();
  if (--e->users == 0) {
    e->close_at_ms = msg_clock_mono_ms() + linger_ms;
    msg_gate_move(e->changed);
  }
  msg_global_unlock();
}

/* ---- the identities of queues ---- */

static known_queue *find_queue_locked(const entry *e, const char *database, const char *name) {
  known_queue *q = e ? e->queues : NULL;
  while (q && (strcmp(q->name, name) != 0 || strcmp(q->database, database) != 0))
    q = q->next;
  return q;
}

static bool is_usable_locked(const entry *e, const msg_mongo_store *store, const char *key) {
  return e->generation == store->generation && !e->retired && strcmp(e->key, key) == 0;
}

msg_mongo_identity msg_mongo_cluster_recall(const msg_mongo_store *store, const char *queue) {
  const entry *e = (entry *)store->cluster;
  msg_global_lock();
  for (const entry *other = entries; !e && other; other = other->next)
    if (is_usable_locked(other, store, store->pool_key))
      e = other;
  const known_queue *q = find_queue_locked(e, store->db, queue);
  const msg_mongo_identity identity = q ? q->identity : (msg_mongo_identity){0};
  msg_global_unlock();
  return identity;
}

int msg_mongo_cluster_remember(const msg_mongo_store *store, const char *queue,
                               const msg_mongo_identity *identity, msg_err *err) {
  entry *e = (entry *)store->cluster;
  known_queue *spare = msg_alloc(sizeof *spare);
  if (spare)
    *spare = (known_queue){.database = msg_strdup(store->db), .name = msg_strdup(queue)};
  msg_global_lock();
  known_queue *q = find_queue_locked(e, store->db, queue);
  if (!q && spare && spare->database && spare->name) {
    spare->next = e->queues;
    q = e->queues = spare;
    spare = NULL;
  }
  if (q)
    q->identity = *identity;
  msg_global_unlock();
  free_queues(spare);
  return q ? MSG_OK : msg_err_nomem(err);
}

/* The monotonic clock would not count the time for which a machine was suspended. */
bool msg_mongo_identity_holds(const msg_mongo_identity *known, bool expires) {
  enum { RECENT_MS = 5000 };
  return (!expires && known->id > 0 && !known->next) ||
         llabs(msg_clock_now_ms() - known->read_ms) < RECENT_MS;
}

/* ---- the process ---- */

static void at_exit(void) {
  collect(true);
}

/* libmongoc's default log handler prints to the host's stdout, and what matters reaches us as
 * errors anyway. mongoc_cleanup never follows: the host may use libmongoc too. */
static void start(void) {
  if (!msg_mongo_host_has_log_handler())
    mongoc_log_set_handler(NULL, NULL);
  mongoc_init();
  (void)msg_at_exit(at_exit);
}

void msg_mongo_driver_start(void) {
  static int once;
  msg_once(&once, start);
}

/* ---- opening ---- */

/* A monitor thread calls this. If a handshake on one of the host's threads has revealed its server,
 * it has inherited that thread's signal mask. */
static void on_heartbeat(const mongoc_apm_server_heartbeat_started_t *event) {
  (void)event;
  msg_thread_block_signals();
}

/* Unless `login_grace_until_ms` is NULL, each successful command sets it to MSG_NEVER. */
static mongoc_client_pool_t *new_pool(const mongoc_uri_t *base, bool poppydb, int32_t socket_ms,
                                      _Atomic int64_t *login_grace_until_ms, bson_error_t *error) {
  mongoc_uri_t *uri = mongoc_uri_copy(base);
  mongoc_uri_set_option_as_int32(uri, MONGOC_URI_SOCKETTIMEOUTMS, socket_ms);
  if (poppydb || !mongoc_uri_has_option(uri, MONGOC_URI_HEARTBEATFREQUENCYMS))
    mongoc_uri_set_option_as_int32(uri, MONGOC_URI_HEARTBEATFREQUENCYMS,
                                   poppydb ? NO_HEARTBEAT_MS : HEARTBEAT_MS);
  mongoc_client_pool_t *pool = mongoc_client_pool_new_with_error(uri, error);
  if (pool) {
    mongoc_apm_callbacks_t *callbacks = mongoc_apm_callbacks_new();
    mongoc_apm_set_server_heartbeat_started_cb(callbacks, on_heartbeat);
    msg_mongo_timeout_callbacks(callbacks);
    mongoc_client_pool_set_apm_callbacks(pool, callbacks, (void *)login_grace_until_ms);
    mongoc_apm_callbacks_destroy(callbacks);
    mongoc_client_pool_set_error_api(pool, MONGOC_ERROR_API_VERSION_2);
  }
  mongoc_uri_destroy(uri);
  return pool;
}

int msg_mongo_cluster_open_long(msg_mongo_store *store, const char *what, msg_err *err) {
  if (store->cluster->long_transactions)
    return MSG_OK;
  bson_error_t error = {0};
  mongoc_uri_t *uri = mongoc_uri_copy(store->uri);
  char *name = bson_strdup_printf("%s" MSG_MONGO_LONG_SUFFIX, mongoc_uri_get_appname(uri));
  mongoc_uri_set_appname(uri, name);
  bson_free(name);
  mongoc_client_pool_t *pool = new_pool(uri, false, MSG_MONGO_SOCKET_MS, NULL, &error),
                       *none = NULL;
  mongoc_uri_destroy(uri);
  if (!pool)
    return msg_mongo_fail(store, what, &error, NULL, err);
  mongoc_client_pool_max_size(pool, INT32_MAX); /* Each user holds a client for operations too. */
  if (!atomic_compare_exchange_strong(&store->cluster->long_transactions, &none, pool))
    mongoc_client_pool_destroy(pool);
  return MSG_OK;
}

static int fill_entry(entry *e, const msg_mongo_store *store, const char *key,
                      const mongoc_uri_t *uri, msg_err *err) {
  msg_mongo_cluster *c = &e->cluster;
  bson_error_t error = {0};
  e->generation = store->generation;
  e->tls = mongoc_uri_get_tls(uri);
  e->close_at_ms = MSG_NEVER;
  e->key = msg_strdup(key);
  e->changed = msg_gate_new();
  if (!e->key || !e->changed)
    return msg_err_nomem(err);
  c->poppydb = store->poppydb;
  /* A change stream can outlive its password, so only operations show that logins work. */
  c->operations = new_pool(uri, c->poppydb, c->poppydb ? POPPYDB_SOCKET_MS : MSG_MONGO_SOCKET_MS,
                           &c->login_grace_until_ms, &error);
  if (c->operations)
    c->cursors = new_pool(uri, c->poppydb, MSG_MONGO_AWAIT_MS + ANSWER_MS, NULL, &error);
  if (c->cursors)
    return msg_thread_start(&e->closer, "msg-close", close_when_idle, e, err);
  if (!mongoc_uri_get_srv_hostname(uri))
    return msg_mongo_fail(store, "open", &error, NULL, err);
  msg_err cause = MSG_ERR_INIT;
  int rc = msg_mongo_fail(store, "open: look-up of SRV", &error, NULL, &cause);
  return msg_err_set(err, rc, "%.400s: or give the seed list, mongodb://host,host/database",
                     cause.text);
}

/* Makes the store a user of the first matching entry, if there is one. Each user raises the pools'
 * limits, so that the change streams of many queues cannot exhaust them. */
static void share_locked(msg_mongo_store *store, const char *key) {
  for (entry *e = entries; e; e = e->next) {
    if (!is_usable_locked(e, store, key) || (store->poppydb && !e->cluster.poppydb))
      continue;
    e->users++;
    mongoc_client_pool_max_size(e->cluster.operations, e->users * MSG_MONGO_OPERATIONS);
    mongoc_client_pool_max_size(e->cluster.cursors, e->users * MSG_MONGO_CURSORS);
    store->cluster = &e->cluster;
    return;
  }
}

int msg_mongo_cluster_acquire(msg_mongo_store *store, const char *key, const mongoc_uri_t *uri,
                              msg_err *err) {
  collect(false);
  store->cluster = NULL;
  msg_global_lock();
  share_locked(store, key);
  msg_global_unlock();
  if (store->cluster)
    return MSG_OK;

  /* Making a pool may wait for DNS, so the lock is free and another thread may be faster. */
  entry *e = msg_zalloc(sizeof *e);
  if (!e)
    return msg_err_nomem(err);
  int rc = fill_entry(e, store, key, uri, err);
  if (rc != MSG_OK) {
    destroy_pools(e);
    free_entry(e);
    return rc;
  }
  msg_global_lock();
  entry **last = &entries;
  while (*last)
    last = &(*last)->next;
  *last = e;
  share_locked(store, key);
  e->retired = e->users == 0;
  msg_gate_move(e->changed);
  msg_global_unlock();
  return MSG_OK;
}
