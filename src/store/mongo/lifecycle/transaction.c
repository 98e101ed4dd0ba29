#include "store/mongo/lifecycle/transaction.h"

#include "base/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/lifecycle/compensation_queue.h"

#define PAUSE_MS            32
#define BATCH_RETRY_MS      300 /* This is long enough to recognize an orphaned transaction. */
#define NO_SUCH_TRANSACTION 251
#define TOO_LARGE_FOR_CACHE 388

/* Until its result is known. */
static int commit(msg_mongo_txn *t, const char *what, msg_err *err) {
  const msg_mongo_retry retry = msg_mongo_retry_begin(&t->u->timeout);
  for (;;) {
    bson_error_t error;
    bson_t reply;
    if (mongoc_client_session_commit_transaction(t->session, &reply, &error)) {
      bson_destroy(&reply);
      return MSG_OK;
    }
    /* An abort is certain only if the server also labels the error as transient. */
    bool unknown = msg_mongo_has_label(&reply, "UnknownTransactionCommitResult") ||
                   error.code == NO_SUCH_TRANSACTION || error.code == MSG_MONGO_INTERRUPTED ||
                   msg_mongo_is_passing(&error, &reply);
    int rc = msg_mongo_txn_fail(t, what, &error, &reply, err);
    t->again = msg_mongo_has_label(&reply, "TransientTransactionError");
    bson_destroy(&reply);
    if (!unknown || t->again || !msg_mongo_retry_after(&retry, PAUSE_MS))
      return rc;
  }
}

static int start(msg_mongo_txn *t, const char *what, msg_err *err) {
  bson_error_t error;
  t->again = false;
  t->run_bytes = 0;
  if (!mongoc_client_session_start_transaction(t->session, NULL, &error))
    return msg_mongo_fail(t->u->store, what, &error, NULL, err);
  return MSG_OK;
}

static int run_once(msg_mongo_txn *t, const char *what, msg_mongo_work work, void *arg,
                    msg_err *err) {
  const int64_t began_ms = msg_clock_mono_ms();
  int rc = start(t, what, err);
  if (rc != MSG_OK)
    return rc;
  rc = work(t, arg, err);
  if (rc != MSG_OK) {
    mongoc_client_session_abort_transaction(t->session, NULL);
    return rc;
  }
  /* The commit shows no progress while it replicates all of the work. */
  msg_mongo_timeout_restart(&t->u->timeout, msg_clock_mono_ms() - began_ms);
  return commit(t, what, err);
}

/* Unless `was_killed` is NULL, this sets it instead of repeating a transaction that may have been
 * taken for an orphan. */
static int run(msg_mongo_txn *t, const char *what, msg_mongo_work work, void *arg, bool *was_killed,
               msg_err *err) {
  msg_mongo_retry retry = msg_mongo_retry_begin(&t->u->timeout);
  for (int64_t pause_ms = 1;; pause_ms = BSON_MIN(2 * pause_ms, PAUSE_MS)) {
    const int64_t began_ms = msg_clock_mono_ms();
    int rc = run_once(t, what, work, arg, err);
    if (rc != MSG_OK && t->u->yields && err->native == MSG_MONGO_WRITE_CONFLICT)
      return MSG_LOCKED;
    if (rc == MSG_OK || !t->again)
      return rc;
    if (t->restarts)
      retry = msg_mongo_retry_begin(&t->u->timeout);
    t->restarts = false;
    if (was_killed && msg_clock_mono_ms() - began_ms >= MSG_MONGO_SILENT_MS &&
        (err->native == NO_SUCH_TRANSACTION || err->native == MSG_MONGO_INTERRUPTED)) {
      *was_killed = true;
      return rc;
    }
    if (!msg_mongo_retry_after(&retry, pause_ms))
      return rc;
  }
}

/* Snapshot reads, majority commit. */
static mongoc_client_session_t *session_new(msg_mongo_use *u, bson_error_t *error) {
  mongoc_transaction_opt_t *opts = mongoc_transaction_opts_new();
  mongoc_session_opt_t *session_opts = mongoc_session_opts_new();
  mongoc_read_concern_t *r = mongoc_read_concern_new();
  mongoc_read_concern_set_level(r, MONGOC_READ_CONCERN_LEVEL_SNAPSHOT);
  mongoc_transaction_opts_set_read_concern(opts, r);
  mongoc_transaction_opts_set_max_commit_time_ms(opts, msg_mongo_commit_limit_ms(u));
  mongoc_session_opts_set_default_transaction_opts(session_opts, opts);
  mongoc_client_session_t *session = mongoc_client_start_session(u->client, session_opts, error);
  mongoc_read_concern_destroy(r);
  mongoc_session_opts_destroy(session_opts);
  mongoc_transaction_opts_destroy(opts);
  return session;
}

static int run_in_session(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                          msg_mongo_work work, void *arg, bool *was_killed, msg_err *err) {
  msg_mongo_txn t = {.s = s, .u = u, .opts = BSON_INITIALIZER};
  bson_error_t error;
  t.session = session_new(u, &error);
  if (!t.session || !mongoc_client_session_append(t.session, &t.opts, &error)) {
    if (t.session)
      mongoc_client_session_destroy(t.session);
    return msg_mongo_fail(s->store, what, &error, NULL, err);
  }
  int rc = run(&t, what, work, arg, was_killed, err);
  if (rc != MSG_OK && mongoc_client_session_get_dirty(t.session))
    msg_mongo_compensate_session(s, u, mongoc_client_session_get_lsid(t.session));
  mongoc_client_session_destroy(t.session);
  bson_destroy(&t.opts);
  return rc;
}

int msg_mongo_transact(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                       msg_mongo_work work, void *arg, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  err = err ? err : &own;
  if (!s->store->replicated)
    return work(&(msg_mongo_txn){.s = s, .u = u, .opts = BSON_INITIALIZER}, arg, err);
  const bool is_long = u->upload_bytes >= MSG_MONGO_LARGE_BYTES || s->base.repeats_timeout;
  u->upload_bytes = 0;
  if (!is_long) {
    bool was_killed = false;
    int rc = run_in_session(s, u, what, work, arg, &was_killed, err);
    if (!was_killed)
      return rc;
    msg_mongo_timeout_restart(&u->timeout, 0);
  }
  mongoc_client_t *client = u->client;
  int rc = msg_mongo_take_long(u, what, err);
  if (rc != MSG_OK)
    return rc;
  rc = run_in_session(s, u, what, work, arg, NULL, err);
  msg_mongo_give_long(u, client);
  return rc;
}

struct batch {
  msg_mongo_work work;
  void *arg;
  int64_t retry_until_ms;
  bool falls_back;
};

/* A transaction aborts on any conflict and must fit into the server's cache. A plain write waits
 * for each document and has no such limit, so it takes over when transactions keep failing. On a
 * sharded cluster, where a chunk move causes such failures, only the cache is a reason for that. */
static int try_batch(msg_mongo_txn *t, void *arg, msg_err *err) {
  struct batch *batch = arg;
  int rc = batch->work(t, batch->arg, err);
  if (rc == MSG_OK)
    return rc;
  batch->falls_back =
      (err->native == TOO_LARGE_FOR_CACHE && !t->restarts) ||
      (t->again && !t->s->store->sharded && msg_clock_mono_ms() >= batch->retry_until_ms);
  if (batch->falls_back)
    t->again = false;
  return rc;
}

static int run_batch(msg_mongo_session *s, msg_mongo_use *u, const char *what, struct batch batch,
                     msg_err *err) {
  if (s->store->replicated) {
    int rc = msg_mongo_transact(s, u, what, try_batch, &batch, err);
    if (!batch.falls_back)
      return rc;
    msg_mongo_leftovers_end(s->store);
  }
  return msg_mongo_alone(s, u, batch.work, batch.arg, err);
}

int msg_mongo_write_batch(msg_mongo_session *s, msg_mongo_use *u, const char *what, size_t n,
                          msg_mongo_work work, void *arg, msg_err *err) {
  /* A plain write that goes to several shards can miss a document whose chunk is moving. It also
   * cannot yield, because it waits on the server. */
  if (!s->store->sharded && !u->yields && n < MSG_MONGO_BATCH_MIN)
    return msg_mongo_alone(s, u, work, arg, err);
  struct batch batch = {work, arg, msg_clock_mono_ms() + BATCH_RETRY_MS, false};
  return run_batch(s, u, what, batch, err);
}

int msg_mongo_write_atomically(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                               msg_mongo_work work, void *arg, msg_err *err) {
  return run_batch(s, u, what, (struct batch){work, arg, MSG_NEVER, false}, err);
}

struct update {
  const char *what;
  const bson_t *filter, *change;
};

static int run_update(msg_mongo_txn *t, void *arg, msg_err *err) {
  const struct update *x = arg;
  const char *messages = t->s->names.messages;
  if (t->session)
    return msg_mongo_txn_update(t, messages, x->what, x->filter, x->change, NULL, err);
  /* This call also retries when a lane is dropped under it. */
  return msg_mongo_update(t->u, messages, x->what, x->filter, x->change, NULL, err);
}

int msg_mongo_update_batch(msg_mongo_session *s, msg_mongo_use *u, const char *what, size_t n,
                           const bson_t *filter, const bson_t *change, msg_err *err) {
  struct update update = {what, filter, change};
  return msg_mongo_write_batch(s, u, what, n, run_update, &update, err);
}
