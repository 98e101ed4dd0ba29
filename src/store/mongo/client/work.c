#include "store/mongo/client/work.h"

#include "store/mongo/client/fail.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"

#define PAUSE_MS 50

static bool is_transient(const bson_error_t *error, const bson_t *reply) {
  return msg_mongo_has_label(reply, "TransientTransactionError") ||
         error->code == MSG_MONGO_WRITE_CONFLICT || error->code == MSG_MONGO_INTERRUPTED ||
         msg_mongo_is_passing(error, reply);
}

int msg_mongo_txn_fail(msg_mongo_txn *t, const char *what, const bson_error_t *error,
                       const bson_t *reply, msg_err *err) {
  t->again = is_transient(error, reply);
  return msg_mongo_fail(t->u->store, what, error, reply, err);
}

int msg_mongo_txn_each(msg_mongo_txn *t, const char *collection, const char *what,
                       const bson_t *filter, const bson_t *opts, msg_mongo_row_fn row, void *arg,
                       msg_err *err) {
  bson_t all = BSON_INITIALIZER;
  bson_error_t error;
  const bson_t *doc, *reply = NULL;
  int rc = MSG_OK;
  bson_concat(&all, &t->opts);
  if (opts)
    bson_concat(&all, opts);
  mongoc_cursor_t *cursor = msg_mongo_query(t->u, collection, filter, &all);
  while (rc == MSG_OK && mongoc_cursor_next(cursor, &doc))
    rc = row(arg, doc, err);
  if (rc == MSG_OK && mongoc_cursor_error_document(cursor, &error, &reply))
    rc = msg_mongo_txn_fail(t, what, &error, reply, err);
  mongoc_cursor_destroy(cursor);
  bson_destroy(&all);
  return rc;
}

int msg_mongo_txn_update(msg_mongo_txn *t, const char *collection, const char *what,
                         const bson_t *filter, const bson_t *change, int64_t *matched,
                         msg_err *err) {
  bson_error_t error;
  bson_t reply;
  bson_iter_t it;
  int rc = MSG_OK;
  if (!msg_mongo_write(t->u, collection, filter, change, &t->opts, &reply, &error))
    rc = msg_mongo_txn_fail(t, what, &error, &reply, err);
  else if (matched)
    *matched = bson_iter_init_find(&it, &reply, "n") ? bson_iter_as_int64(&it) : 0;
  bson_destroy(&reply);
  return rc;
}

int msg_mongo_txn_delete(msg_mongo_txn *t, const char *collection, const char *what,
                         const bson_t *filter, int64_t *deleted, msg_err *err) {
  return msg_mongo_txn_update(t, collection, what, filter, NULL, deleted, err);
}

int msg_mongo_alone(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_work work, void *arg,
                    msg_err *err) {
  msg_mongo_txn t = {.s = s, .u = u, .opts = BSON_INITIALIZER};
  const msg_mongo_retry retry = msg_mongo_retry_begin(&u->timeout);
  int rc;
  while ((rc = work(&t, arg, err)) != MSG_OK && t.again && msg_mongo_retry_after(&retry, PAUSE_MS))
    t.again = false;
  bson_destroy(&t.opts);
  return rc;
}
