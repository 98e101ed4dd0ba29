#include "store/mongo/client/read.h"

#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/format/query.h"

void msg_mongo_append_majority(const msg_mongo_store *store, bson_t *opts) {
  if (store->replicated)
    MSG_BSON_APPEND(opts, {"readConcern": {"level": "majority"}});
}

void msg_mongo_append_durable(const msg_mongo_store *store, bson_t *opts) {
  if (atomic_load(&store->streams))
    MSG_BSON_APPEND(opts, {"readConcern": {"level": "majority"}});
}

/* One more: with a batch of just the limit the server keeps its cursor for a reply of nothing. */
void msg_mongo_append_limit(bson_t *opts, int64_t limit) {
  BSON_APPEND_INT64(opts, "limit", limit);
  BSON_APPEND_INT64(opts, "batchSize", limit < INT32_MAX ? limit + 1 : limit);
}

/* msg_mongo_next removes the batchSize, which the driver allows only if it has 64 bits. */
static bson_t *opts_for_poppydb(const msg_mongo_use *u, const bson_t *opts) {
  const int64_t size = msg_mongo_get_int(opts, "batchSize", 0);
  msg_auto_bson *all = MSG_BSON({If(size > 0) "batchSize": Long(size)});
  bson_copy_to_excluding_noinit(opts, all, "batchSize", NULL);
  return msg_mongo_bind_now(u->store, all, false);
}

mongoc_cursor_t *msg_mongo_cursor(msg_mongo_use *u, const char *collection, const bson_t *query,
                                  const bson_t *opts) {
  const bool aggregates = msg_mongo_is_pipeline(query);
  msg_auto_bson *bound_query = msg_mongo_bind_now(u->store, query, !aggregates);
  msg_auto_bson *bound_opts = u->store->poppydb && opts ? opts_for_poppydb(u, opts) : NULL;
  query = bound_query ? bound_query : query;
  opts = bound_opts ? bound_opts : opts;
  opts = u->attempt.session ? msg_mongo_session_opts(u, opts) : opts;
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  mongoc_cursor_t *cursor =
      aggregates ? mongoc_collection_aggregate(c, MONGOC_QUERY_NONE, query, opts, NULL)
                 : mongoc_collection_find_with_opts(c, query, opts, NULL);
  mongoc_collection_destroy(c);
  return cursor;
}

int msg_mongo_next(msg_mongo_use *u, mongoc_cursor_t *cursor, const char *what, const bson_t **doc,
                   msg_err *err) {
  bson_error_t error;
  const bson_t *reply = NULL;
  /* PoppyDB keeps the size of the first batch, and refuses a later one as the driver writes it. */
  if (u->store->poppydb && mongoc_cursor_get_id(cursor) != 0)
    mongoc_cursor_set_batch_size(cursor, 0);
  if (mongoc_cursor_next(cursor, doc))
    return MSG_OK;
  if (mongoc_cursor_error_document(cursor, &error, &reply))
    return msg_mongo_command_fail(u, what, &error, reply, err);
  return MSG_NOTFOUND;
}

int msg_mongo_query(msg_mongo_use *u, const char *collection, const char *what, const bson_t *query,
                    const bson_t *opts, mongoc_cursor_t **cursor, const bson_t **first,
                    msg_err *err) {
  msg_auto_bson *defaults = NULL;
  if (!opts && msg_mongo_is_pipeline(query))
    opts = defaults = MSG_BSON({"allowDiskUse": true, "batchSize": Int32(INT32_MAX)});
  const msg_mongo_retry retry = msg_mongo_retry_begin(&u->timeout);
  u->lacks_index = false;
  for (int immediate = 0;; mongoc_cursor_destroy(*cursor)) {
    bson_error_t error;
    const bson_t *reply = NULL;
    *cursor = msg_mongo_cursor(u, collection, query, opts);
    if (mongoc_cursor_next(*cursor, first))
      return MSG_OK;
    if (!mongoc_cursor_error_document(*cursor, &error, &reply))
      return MSG_NOTFOUND;
    u->lacks_index = error.domain == MONGOC_ERROR_SERVER && error.code == MSG_MONGO_BAD_VALUE &&
                     opts && bson_has_field(opts, "hint");
    const enum msg_mongo_repeat repeat =
        u->attempt.session ? MSG_MONGO_REPEAT_NOTHING
                           : msg_mongo_classify(&error, reply, MSG_MONGO_READ).repeat;
    if (repeat == MSG_MONGO_REPEAT_NOW && ++immediate < MSG_MONGO_GONE_MAX)
      continue;
    if (repeat != MSG_MONGO_REPEAT_COMMAND || !msg_mongo_retry_after(&retry, MSG_MONGO_RETRY_MS))
      return msg_mongo_command_fail(u, what, &error, reply, err);
  }
}

int msg_mongo_each(msg_mongo_use *u, const char *collection, const char *what, const bson_t *query,
                   const bson_t *opts, msg_mongo_row_fn row, void *arg, msg_err *err) {
  mongoc_cursor_t *cursor;
  const bson_t *doc;
  int rc = msg_mongo_query(u, collection, what, query, opts, &cursor, &doc, err);
  while (rc == MSG_OK && (rc = row(arg, doc, err)) == MSG_OK)
    rc = msg_mongo_next(u, cursor, what, &doc, err);
  mongoc_cursor_destroy(cursor);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_mongo_find_ids(msg_mongo_use *u, const char *collection, const char *what,
                       const bson_t *filter, msg_mongo_ids *out, msg_err *err) {
  msg_auto_bson *opts = MSG_BSON({"projection": {"_id": 1}});
  return msg_mongo_each(u, collection, what, filter, opts, msg_mongo_note_id, out, err);
}

static int note_one(void *arg, const bson_t *doc, msg_err *err) {
  (void)doc, (void)err;
  *(bool *)arg = true;
  return MSG_OK;
}

int msg_mongo_any(msg_mongo_use *u, const char *collection, const char *what, const bson_t *filter,
                  const char *hint, bool *out, msg_err *err) {
  msg_auto_bson *opts =
      MSG_BSON({"limit": Long(1), "projection": {"_id": 1}, If(hint) "hint": Name(hint)});
  *out = false;
  return msg_mongo_each(u, collection, what, filter, opts, note_one, out, err);
}
