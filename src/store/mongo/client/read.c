/* run.c - commands: every one from the primary, bounded, and tried again where that is safe. */
#include "store/mongo/client/read.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/plain.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/write.h"

#define PAUSE_MS 50

/* After a passing error: wait a moment, and say whether to try again. */
static bool again(const msg_mongo_retry *retry, const bson_error_t *error, const bson_t *reply) {
  bool gone = error->domain == MONGOC_ERROR_SERVER && msg_mongo_is_gone(error->code);
  return (gone || msg_mongo_is_passing(error, reply)) && msg_mongo_retry_after(retry, PAUSE_MS);
}

static int64_t field(const bson_t *reply, const char *name) {
  bson_iter_t it;
  return bson_iter_init_find(&it, reply, name) ? bson_iter_as_int64(&it) : 0;
}

/* Changes whatever matches `filter`; change NULL: removes it. */
int msg_mongo_update(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *filter, const bson_t *change, msg_mongo_result *out,
                     msg_err *err) {
  bson_error_t error;
  bson_t reply;
  bool ok;
  int rc = MSG_OK;
  const msg_mongo_retry retry = msg_mongo_retry_begin(&u->timeout);
  for (;;) {
    ok = msg_mongo_write(u, collection, filter, change, NULL, &reply, &error);
    if (ok || !again(&retry, &error, &reply))
      break;
    bson_destroy(&reply);
  }
  if (!ok)
    rc = msg_mongo_fail(u->store, what, &error, &reply, err);
  else if (out) /* what a command does not count is 0 */
    *out = (msg_mongo_result){.matched = change ? field(&reply, "n") : 0,
                              .modified = field(&reply, "nModified"),
                              .deleted = change ? 0 : field(&reply, "n")};
  bson_destroy(&reply);
  return rc;
}

int msg_mongo_delete(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *filter, msg_mongo_result *out, msg_err *err) {
  return msg_mongo_update(u, collection, what, filter, NULL, out, err);
}

static void append_majority(bson_t *opts) {
  BCON_APPEND(opts, "readConcern", "{", "level", "majority", "}");
}

void msg_mongo_append_durable(const msg_mongo_store *store, bson_t *opts) {
  if (atomic_load(&store->streams))
    append_majority(opts);
}

void msg_mongo_append_majority(const msg_mongo_store *store, bson_t *opts) {
  if (store->replicated)
    append_majority(opts);
}

/* One more: with a batch of just the limit the server keeps its cursor for a reply of nothing. */
void msg_mongo_append_limit(bson_t *opts, int64_t limit) {
  BSON_APPEND_INT64(opts, "limit", limit);
  BSON_APPEND_INT64(opts, "batchSize", limit < INT32_MAX ? limit + 1 : limit);
}

mongoc_cursor_t *msg_mongo_pipeline(msg_mongo_use *u, const char *collection,
                                    const bson_t *pipeline, const bson_t *opts) {
  if (u->store->plain)
    return msg_mongo_plain_aggregate(u, collection, pipeline);
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  mongoc_cursor_t *cursor = mongoc_collection_aggregate(c, MONGOC_QUERY_NONE, pipeline, opts, NULL);
  mongoc_collection_destroy(c);
  return cursor;
}

mongoc_cursor_t *msg_mongo_query(msg_mongo_use *u, const char *collection, const bson_t *filter,
                                 const bson_t *opts) {
  if (u->store->plain)
    return msg_mongo_plain_find(u, collection, filter, opts);
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  mongoc_cursor_t *cursor = mongoc_collection_find_with_opts(c, filter, opts, NULL);
  mongoc_collection_destroy(c);
  return cursor;
}

int msg_mongo_next(msg_mongo_use *u, mongoc_cursor_t *cursor, const char *what, const bson_t **doc,
                   msg_err *err) {
  bson_error_t error;
  const bson_t *reply = NULL;
  if (mongoc_cursor_next(cursor, doc))
    return MSG_OK;
  if (mongoc_cursor_error_document(cursor, &error, &reply))
    return msg_mongo_fail(u->store, what, &error, reply, err);
  return MSG_NOTFOUND;
}

/* Its first row. `query` is a filter, or the pipeline of an aggregation. */
static int first_of(msg_mongo_use *u, const char *collection, const char *what, bool aggregates,
                    const bson_t *query, const bson_t *opts, mongoc_cursor_t **cursor,
                    const bson_t **first, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  int rc = MSG_OK;
  const msg_mongo_retry retry = msg_mongo_retry_begin(&u->timeout);
  *cursor = NULL;
  for (int gone = 0; gone < MSG_MONGO_GONE_MAX;) {
    if (*cursor)
      mongoc_cursor_destroy(*cursor);
    *cursor = aggregates ? msg_mongo_pipeline(u, collection, query, opts)
                         : msg_mongo_query(u, collection, query, opts);
    rc = msg_mongo_next(u, *cursor, what, first, &own);
    if (rc == MSG_OK || rc == MSG_NOTFOUND || own.domain != MSG_DOMAIN_SERVER)
      break;
    /* Whoever ends a stalled transaction can hit the next read of its pooled session instead. */
    bool is_passing = own.retry || own.native == MSG_MONGO_INTERRUPTED;
    if (msg_mongo_is_gone(own.native))
      gone++;
    else if (!is_passing || !msg_mongo_retry_after(&retry, PAUSE_MS))
      break;
  }
  if (rc != MSG_OK && rc != MSG_NOTFOUND && err)
    *err = own;
  return rc;
}

static int each(msg_mongo_use *u, const char *collection, const char *what, bool aggregates,
                const bson_t *query, const bson_t *opts, msg_mongo_row_fn row, void *arg,
                msg_err *err) {
  mongoc_cursor_t *cursor;
  const bson_t *doc;
  int rc = first_of(u, collection, what, aggregates, query, opts, &cursor, &doc, err);
  while (rc == MSG_OK && (rc = row(arg, doc, err)) == MSG_OK)
    rc = msg_mongo_next(u, cursor, what, &doc, err);
  mongoc_cursor_destroy(cursor);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_mongo_each(msg_mongo_use *u, const char *collection, const char *what, const bson_t *filter,
                   const bson_t *opts, msg_mongo_row_fn row, void *arg, msg_err *err) {
  return each(u, collection, what, false, filter, opts, row, arg, err);
}

int msg_mongo_query_first(msg_mongo_use *u, const char *collection, const char *what,
                          const bson_t *filter, const bson_t *opts, mongoc_cursor_t **cursor,
                          const bson_t **first, msg_err *err) {
  return first_of(u, collection, what, false, filter, opts, cursor, first, err);
}

int msg_mongo_aggregate(msg_mongo_use *u, const char *collection, const char *what,
                        const bson_t *pipeline, const bson_t *opts, mongoc_cursor_t **cursor,
                        const bson_t **first, msg_err *err) {
  return first_of(u, collection, what, true, pipeline, opts, cursor, first, err);
}

int msg_mongo_aggregate_each(msg_mongo_use *u, const char *collection, const char *what,
                             const bson_t *pipeline, msg_mongo_row_fn row, void *arg,
                             msg_err *err) {
  bson_t *opts = BCON_NEW("allowDiskUse", BCON_BOOL(true), "batchSize", BCON_INT32(INT32_MAX));
  int rc = each(u, collection, what, true, pipeline, opts, row, arg, err);
  bson_destroy(opts);
  return rc;
}

static int note_one(void *arg, const bson_t *doc, msg_err *err) {
  (void)doc, (void)err;
  *(bool *)arg = true;
  return MSG_OK;
}

int msg_mongo_any(msg_mongo_use *u, const char *collection, const char *what, const bson_t *filter,
                  const char *hint, int64_t max_ms, bool *out, msg_err *err) {
  bson_t *opts = BCON_NEW("limit", BCON_INT64(1), "projection", "{", "_id", BCON_INT32(1), "}");
  if (hint)
    BSON_APPEND_UTF8(opts, "hint", hint);
  if (max_ms > 0)
    BSON_APPEND_INT64(opts, "maxTimeMS", max_ms);
  *out = false;
  int rc = msg_mongo_each(u, collection, what, filter, opts, note_one, out, err);
  bson_destroy(opts);
  return rc;
}
