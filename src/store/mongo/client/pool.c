/* pool.c - clients on loan. */
#include "store/mongo/client/pool.h"

#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "base/thread.h"
#include "store/health.h"
#include "store/mongo/client/chores.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool_bounded.h"
#include "store/mongo/format/document.h"

#define LONG_MS 300 /* who takes longer may wait for a leftover; and after 600, 1200, ... */

/* A write that is sent with the last of a call's time often tidies up after that call. */
#define WRITE_LIMIT_MIN_MS 1000
/* A compensation that was stopped as early as the write it undoes might never succeed on a slow
 * server. */
#define COMPENSATION_LIMIT_MS 60000

/* ---- who has one: for transaction_leftovers.c ---- */

static void note(msg_mongo_use *u) {
  msg_mongo_store *store = u->store;
  if (!store->replicated)
    return;
  u->since_ms = msg_clock_mono_ms();
  u->look_ms = u->since_ms + LONG_MS;
  u->is_bounded = msg_mongo_timeout_is_enforced(&u->timeout);
  msg_mutex_lock(store->mtx);
  u->next = store->uses;
  if (u->next)
    u->next->link = &u->next;
  u->link = &store->uses;
  store->uses = u;
  if ((!store->minded_ms || u->look_ms < store->minded_ms) && msg_mongo_chores_rouse_locked(store))
    store->minded_ms = u->look_ms;
  msg_mutex_unlock(store->mtx);
}

static void forget(msg_mongo_use *u) {
  if (!u->since_ms)
    return;
  msg_mutex_lock(u->store->mtx);
  *u->link = u->next;
  if (u->next)
    u->next->link = u->link;
  msg_mutex_unlock(u->store->mtx);
}

/* ---- clients ---- */

/* The server gives up before we do, so that its answer says what became of a write. */
static void set_write_concern(mongoc_client_t *client, int64_t timeout_ms, bool journal) {
  const mongoc_write_concern_t *old = mongoc_client_get_write_concern(client);
  timeout_ms -= timeout_ms / 5;
  if (mongoc_write_concern_get_wtimeout_int64(old) == timeout_ms &&
      mongoc_write_concern_get_journal(old) == journal)
    return;
  mongoc_write_concern_t *own = mongoc_write_concern_copy(old);
  mongoc_write_concern_set_wtimeout_int64(own, timeout_ms);
  mongoc_write_concern_set_journal(own, journal);
  mongoc_client_set_write_concern(client, own);
  mongoc_write_concern_destroy(own);
}

enum purpose { OPERATIONS, CURSORS };

struct pop {
  mongoc_client_pool_t *pool;
  mongoc_client_t *client;
};

static void try_pop(void *arg) {
  struct pop *p = arg;
  p->client = mongoc_client_pool_try_pop(p->pool);
}

/* A pool's first client starts libmongoc's monitor threads, which must not take the host's signals.
 * A pool that makes its caller wait has started them already. */
static mongoc_client_t *pop(mongoc_client_pool_t *pool) {
  struct pop p = {.pool = pool};
  msg_thread_without_signals(try_pop, &p);
  return p.client ? p.client : mongoc_client_pool_pop(pool);
}

/* waitQueueTimeoutMS bounds the pop. */
static int borrow(const msg_mongo_store *store, mongoc_client_pool_t *pool, const char *what,
                  int64_t write_timeout_ms, mongoc_client_t **out, msg_err *err) {
  mongoc_client_t *client = pop(pool);
  if (!client) {
    msg_err_set(err, MSG_UNAVAILABLE, "%s: no connection came free in %d ms (MongoDB at %s)", what,
                MSG_MONGO_POOL_MS, store->hosts);
    if (err)
      err->retry = true;
    return MSG_UNAVAILABLE;
  }
  msg_mongo_boundable_client(client);
  set_write_concern(client, write_timeout_ms, !store->poppydb);
  *out = client;
  return MSG_OK;
}

static int take(msg_mongo_store *store, enum purpose purpose, const char *what,
                int64_t write_timeout_ms, msg_mongo_use *out, msg_err *err) {
  *out = (msg_mongo_use){0};
  if (store->generation != msg_fork_generation())
    return msg_err_set(err, MSG_FORKED, "%s: opened by this process's parent: open it again", what);
  const msg_mongo_cluster *cluster = store->cluster;
  if (!cluster)
    return msg_err_set(err, MSG_UNAVAILABLE, "%s: not connected yet (MongoDB at %s)", what,
                       store->hosts);
  mongoc_client_pool_t *pool = purpose == CURSORS ? cluster->cursors : cluster->operations;
  /* Every command briefly takes a lock that all pools of libmongoc share. A child that inherits it
   * in that state hangs when it connects. A cursor keeps its client, so no fork waits for it. */
  if (purpose == OPERATIONS)
    msg_fork_delay_begin();
  int rc = borrow(store, pool, what, write_timeout_ms, &out->client, err);
  if (rc != MSG_OK) {
    if (purpose == OPERATIONS)
      msg_fork_delay_end();
    return rc;
  }
  out->store = store;
  out->pool = pool;
  out->timeout = (msg_mongo_timeout){.ms = write_timeout_ms, .progress_ms = msg_clock_mono_ms()};
  return MSG_OK;
}

/* A failed measurement fails the call only if it used up the call's time, or waited for a server in
 * vain. */
static int update_clock(msg_mongo_use *u, const char *what, msg_err *err) {
  bson_error_t error = {0};
  bson_t reply;
  int rc = MSG_OK;
  if (msg_mongo_hello(u->client, &reply, &error))
    msg_mongo_clock_update(u->store, u->client, &reply);
  else if (error.domain == MONGOC_ERROR_SERVER_SELECTION ||
           msg_mongo_timeout_left_ms(&u->timeout) <= 0)
    rc = msg_mongo_fail(u->store, what, &error, &reply, err);
  const char *process = msg_mongo_get_text(&reply, "poppyCapabilities.processId");
  u->store->cluster->process = process ? msg_hash_text(MSG_HASH_INIT, process) : 0;
  bson_destroy(&reply);
  return rc;
}

/* PoppyDB closes idle connections, and libmongoc repeats no write to a single server. There, the
 * measurement takes the failure instead, and the next command connects anew. */
static int begin(msg_mongo_use *u, const char *what, msg_err *err) {
  note(u);
  int rc = MSG_OK;
  if (u->store->poppydb || msg_mongo_clock_is_stale(u->store))
    rc = update_clock(u, what, err);
  if (rc != MSG_OK)
    msg_mongo_give(u);
  return rc;
}

int msg_mongo_take(msg_mongo_store *store, const char *what, msg_mongo_use *out, msg_err *err) {
  int rc = take(store, OPERATIONS, what, MSG_MONGO_WRITE_MS, out, err);
  return rc == MSG_OK ? begin(out, what, err) : rc;
}

static bool knows_server(const msg_mongo_use *u) {
  const bool is_direct = mongoc_uri_get_option_as_bool(mongoc_client_get_uri(u->client),
                                                       MONGOC_URI_DIRECTCONNECTION, false);
  size_t n;
  mongoc_server_description_t **servers = mongoc_client_get_server_descriptions(u->client, &n);
  bool found = false;
  for (size_t i = 0; i < n; i++) {
    const char *type = mongoc_server_description_type(servers[i]);
    found |= strcmp(type, "Unknown") != 0 &&
             (is_direct || strncmp(type, "RS", 2) != 0 || strcmp(type, "RSPrimary") == 0) &&
             strcmp(type, "PossiblePrimary") != 0;
  }
  mongoc_server_descriptions_destroy_all(servers, n);
  return found;
}

/* The driver's own search for a server has one time limit for the whole pool, so an optional call
 * runs no command until the driver's monitors know a server. For PoppyDB they do not run. */
static int make_optional(msg_mongo_use *u, const char *what, msg_err *err) {
  u->is_optional = u->timeout.limits_silence = true;
  u->timeout.ms = BSON_MIN(u->timeout.ms, MSG_SILENCE_MS);
  const int64_t deadline_ms = msg_clock_mono_ms() + MSG_SILENCE_MS;
  while (!u->store->cluster->poppydb && !knows_server(u)) {
    if (msg_clock_mono_ms() < deadline_ms) {
      msg_clock_sleep_ms(1);
      continue;
    }
    msg_err_set(err, MSG_UNAVAILABLE, "%s: no server has answered in %d ms (MongoDB at %s)", what,
                MSG_SILENCE_MS, u->store->hosts);
    msg_health_report(&u->store->base, MSG_HEALTH_SUSPECTED, err);
    msg_mongo_give(u);
    return MSG_UNAVAILABLE;
  }
  msg_mongo_set_timeout(u, u->timeout.ms);
  return MSG_OK;
}

int msg_mongo_take_first(msg_mongo_store *store, bool is_optional, msg_mongo_use *out,
                         msg_err *err) {
  const int rc = take(store, OPERATIONS, "open", MSG_MONGO_WRITE_MS, out, err);
  return rc == MSG_OK && is_optional ? make_optional(out, "open", err) : rc;
}

static int take_for(const msg_mongo_session *s, bool bounded, const char *what, msg_mongo_use *out,
                    msg_err *err) {
  int64_t timeout_ms = bounded ? s->write_timeout_ms : MSG_MONGO_WRITE_MS;
  *out = (msg_mongo_use){0};
  int rc = msg_health_check(&s->base, err);
  if (rc != MSG_OK || (rc = take(s->store, OPERATIONS, what, timeout_ms, out, err)) != MSG_OK ||
      (s->base.is_optional && (rc = make_optional(out, what, err)) != MSG_OK))
    return rc;
  if (bounded)
    msg_mongo_timeout_enforce(&out->timeout, out->client);
  return begin(out, what, err);
}

int msg_mongo_take_for_call(const msg_mongo_session *s, const char *what, msg_mongo_use *out,
                            msg_err *err) {
  return take_for(s, s->base.checks_commit, what, out, err);
}

int msg_mongo_take_bounded(msg_mongo_session *s, const char *what, msg_mongo_use *out,
                           msg_err *err) {
  return take_for(s, true, what, out, err);
}

int msg_mongo_take_cursor(msg_mongo_store *store, const char *what, msg_mongo_use *out,
                          msg_err *err) {
  return take(store, CURSORS, what, MSG_MONGO_WRITE_MS, out, err);
}

static void replace_client(msg_mongo_use *u, mongoc_client_t *client) {
  u->client = client;
  if (msg_mongo_timeout_is_enforced(&u->timeout))
    msg_mongo_timeout_enforce(&u->timeout, client);
}

int msg_mongo_take_long(msg_mongo_use *u, const char *what, msg_err *err) {
  mongoc_client_t *client = NULL;
  int rc = msg_mongo_cluster_open_long(u->store, what, err);
  if (rc == MSG_OK)
    rc = borrow(u->store, u->store->cluster->long_transactions, what, u->timeout.ms, &client, err);
  if (rc == MSG_OK)
    replace_client(u, client);
  return rc;
}

void msg_mongo_give_long(msg_mongo_use *u, mongoc_client_t *previous) {
  mongoc_client_pool_push(u->store->cluster->long_transactions, u->client);
  replace_client(u, previous);
}

/* Returns how long the client will wait for the next reply, within the range of maxTimeMS. */
static int32_t time_limit_ms(const msg_mongo_use *u, int64_t extra_ms, int32_t min_ms) {
  const bool is_enforced = msg_mongo_timeout_is_enforced(&u->timeout);
  int64_t ms =
      (is_enforced ? msg_mongo_timeout_left_ms(&u->timeout) : MSG_MONGO_SOCKET_MS) + extra_ms;
  if (ms < min_ms)
    return min_ms;
  return ms < INT32_MAX ? (int32_t)ms : INT32_MAX;
}

msg_mongo_attempt msg_mongo_suspend(msg_mongo_use *u) {
  const msg_mongo_attempt attempt = u->attempt;
  u->attempt = (msg_mongo_attempt){0};
  return attempt;
}

bson_t *msg_mongo_session_opts(msg_mongo_use *u, const bson_t *opts) {
  bson_destroy(u->opts);
  u->opts = opts ? bson_copy(opts) : bson_new();
  if (u->attempt.session)
    mongoc_client_session_append(u->attempt.session, u->opts, NULL);
  return u->opts;
}

const bson_t *msg_mongo_write_opts(msg_mongo_use *u, const bson_t *opts) {
  bson_t *all = msg_mongo_session_opts(u, opts);
  int32_t min_ms = u->compensates ? COMPENSATION_LIMIT_MS : WRITE_LIMIT_MIN_MS;
  BSON_APPEND_INT32(all, "maxTimeMS", time_limit_ms(u, 0, min_ms));
  return all;
}

/* The driver fixes this limit when the transaction starts, but the commit of a large transaction
 * also gets as long as its writes took. A commit that times out is stopped sooner, by ending its
 * session (compensation.h). */
int32_t msg_mongo_commit_limit_ms(const msg_mongo_use *u) {
  return time_limit_ms(u, MSG_MONGO_TRANSACTION_MS, WRITE_LIMIT_MIN_MS);
}

void msg_mongo_set_timeout(msg_mongo_use *u, int64_t timeout_ms) {
  u->timeout.ms = timeout_ms;
  u->timeout.progress_ms = msg_clock_mono_ms();
  msg_mongo_timeout_enforce(&u->timeout, u->client);
}

/* During an election the driver's monitors still reach some server. If they reach none, the outage
 * is certain. A change stream keeps its client for long, so its late error proves no timeout. */
static void report_timeout(const msg_mongo_use *u) {
  size_t n;
  mongoc_server_description_t **servers = mongoc_client_get_server_descriptions(u->client, &n);
  bool certain = !u->is_optional && u->pool == u->store->cluster->operations;
  for (size_t i = 0; i < n; i++)
    certain = certain && strcmp(mongoc_server_description_type(servers[i]), "Unknown") == 0;
  mongoc_server_descriptions_destroy_all(servers, n);
  msg_health_report(&u->store->base, certain ? MSG_HEALTH_DOWN : MSG_HEALTH_SUSPECTED, NULL);
}

void msg_mongo_give(msg_mongo_use *u) {
  /* An error counts as a timeout well before the deadline, because retries, the server's time limit
   * and the search for a server all end earlier. */
  int64_t overdue_ms = u->timeout.progress_ms + BSON_MIN(u->timeout.ms, MSG_MONGO_SELECT_MS) / 2;
  if (u->client && !u->delivers && msg_health_failed_since(&u->store->base, overdue_ms))
    report_timeout(u);
  forget(u);
  bson_destroy(u->opts);
  msg_mongo_timeout_end(&u->timeout);
  if (u->client) {
    mongoc_client_pool_push(u->pool, u->client);
    if (u->pool == u->store->cluster->operations)
      msg_fork_delay_end();
  }
  *u = (msg_mongo_use){0};
}

mongoc_collection_t *msg_mongo_collection(msg_mongo_use *u, const char *name) {
  return mongoc_client_get_collection(u->client, u->store->db, name);
}
