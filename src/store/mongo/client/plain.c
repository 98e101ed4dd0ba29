#include "store/mongo/client/plain.h"

#include "base/clock.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/eval/plain_match.h"
#include "store/mongo/eval/plain_order.h"
#include "store/mongo/eval/plain_path.h"

int64_t msg_mongo_plain_now_ms(msg_mongo_use *u) {
  bson_t *hello = BCON_NEW("hello", BCON_INT32(1)), reply;
  bson_iter_t it;
  int64_t now_ms = msg_mongo_now_ms(u->store) - msg_clock_shifted(); /* expressions add it */
  if (mongoc_client_command_simple(u->client, "admin", hello, NULL, &reply, NULL) &&
      bson_iter_init_find(&it, &reply, "localTime") && BSON_ITER_HOLDS_DATE_TIME(&it))
    now_ms = bson_iter_date_time(&it);
  bson_destroy(&reply);
  bson_destroy(hello);
  return now_ms;
}

/* As much as matches, or more. */
static mongoc_cursor_t *find(msg_mongo_use *u, const char *collection, const bson_t *filter,
                             const bson_t *opts) {
  bson_t weak = BSON_INITIALIZER;
  msg_mongo_weaken(filter, &weak);
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  mongoc_cursor_t *cursor = mongoc_collection_find_with_opts(c, &weak, opts, NULL);
  mongoc_collection_destroy(c);
  bson_destroy(&weak);
  return cursor;
}

mongoc_cursor_t *msg_mongo_plain_read(msg_mongo_use *u, const msg_mongo_scope *s,
                                      const char *collection, const bson_t *filter,
                                      const bson_t *opts, msg_mongo_docs *docs) {
  const bson_t *doc;
  bson_error_t error;
  msg_mongo_scope own = *s;
  mongoc_cursor_t *cursor = find(u, collection, filter, opts);
  while (mongoc_cursor_next(cursor, &doc)) {
    own.doc = doc;
    if (msg_mongo_match(&own, filter))
      msg_mongo_docs_add(docs, bson_copy(doc));
  }
  if (mongoc_cursor_error(cursor, &error))
    return cursor;
  mongoc_cursor_destroy(cursor);
  return NULL;
}

/* Of what was computed here; one that fails if something of it is not known here. */
static mongoc_cursor_t *cursor_of(msg_mongo_use *u, const char *collection, const char *unknown,
                                  const msg_mongo_docs *docs) {
  char ns[2 * MSG_MONGO_NAME_MAX];
  bson_t reply = BSON_INITIALIZER, cursor, batch;
  snprintf(ns, sizeof ns, "%s.%s", u->store->db, collection);
  BSON_APPEND_INT32(&reply, "ok", !unknown[0]);
  if (!unknown[0]) {
    BSON_APPEND_DOCUMENT_BEGIN(&reply, "cursor", &cursor);
    BSON_APPEND_INT64(&cursor, "id", 0);
    BSON_APPEND_UTF8(&cursor, "ns", ns);
    BSON_APPEND_ARRAY_BEGIN(&cursor, "firstBatch", &batch);
    for (size_t i = 0; i < docs->n; i++) {
      char buffer[16];
      const char *key;
      bson_uint32_to_string((uint32_t)i, &key, buffer, sizeof buffer);
      BSON_APPEND_DOCUMENT(&batch, key, docs->at[i]);
    }
    bson_append_array_end(&cursor, &batch);
    bson_append_document_end(&reply, &cursor);
  }
  return mongoc_cursor_new_from_command_reply_with_opts(u->client, &reply, NULL);
}

/* The limit is for what matches, the projection would leave out what that needs. */
static bool is_for_server(const char *opt) {
  return strcmp(opt, "limit") != 0 && strcmp(opt, "batchSize") != 0 &&
         strcmp(opt, "projection") != 0;
}

mongoc_cursor_t *msg_mongo_plain_find(msg_mongo_use *u, const char *collection,
                                      const bson_t *filter, const bson_t *opts) {
  if (!msg_mongo_computes(filter))
    return find(u, collection, filter, opts);
  char unknown[32] = "";
  bson_t served = BSON_INITIALIZER;
  bson_iter_t it;
  msg_mongo_docs docs = {0};
  msg_mongo_scope s = {.now_ms = msg_mongo_plain_now_ms(u), .unknown = unknown};
  int64_t limit = 0;
  bool any = opts && bson_iter_init(&it, opts);
  while (any && bson_iter_next(&it)) {
    if (is_for_server(bson_iter_key(&it)))
      bson_append_iter(&served, NULL, 0, &it);
    else if (strcmp(bson_iter_key(&it), "limit") == 0)
      limit = bson_iter_as_int64(&it);
  }
  mongoc_cursor_t *cursor = msg_mongo_plain_read(u, &s, collection, filter, &served, &docs);
  while (limit > 0 && docs.n > (size_t)limit)
    bson_destroy(docs.at[--docs.n]);
  if (!cursor)
    cursor = cursor_of(u, collection, unknown, &docs);
  msg_mongo_docs_clear(&docs);
  bson_destroy(&served);
  return cursor;
}

/* ---- pipelines ---- */

static mongoc_cursor_t *run(msg_mongo_use *u, const msg_mongo_scope *s, const char *collection,
                            bson_iter_t *stages, msg_mongo_docs *docs);

static const char *text_in(const bson_iter_t *in, const char *name) {
  bson_iter_t it;
  return bson_iter_recurse(in, &it) && bson_iter_find(&it, name) && BSON_ITER_HOLDS_UTF8(&it)
             ? bson_iter_utf8(&it, NULL)
             : "";
}

static mongoc_cursor_t *unite(msg_mongo_use *u, const msg_mongo_scope *s, const bson_iter_t *how,
                              msg_mongo_docs *docs) {
  msg_mongo_docs others = {0};
  bson_iter_t it, stages;
  bson_iter_recurse(how, &it);
  if (!bson_iter_find(&it, "pipeline") || !bson_iter_recurse(&it, &stages))
    return NULL;
  mongoc_cursor_t *failed = run(u, s, text_in(how, "coll"), &stages, &others);
  for (size_t i = 0; i < others.n; i++)
    msg_mongo_docs_add(docs, others.at[i]);
  bson_free(others.at);
  return failed;
}

/* By equality of two fields. */
static mongoc_cursor_t *look_up(msg_mongo_use *u, const msg_mongo_scope *s, const bson_iter_t *how,
                                msg_mongo_docs *docs) {
  const char *local = text_in(how, "localField"), *foreign = text_in(how, "foreignField");
  msg_mongo_docs others = {0};
  bson_t any = BSON_INITIALIZER;
  bson_iter_t a, b, found;
  mongoc_cursor_t *failed = msg_mongo_plain_read(u, s, text_in(how, "from"), &any, NULL, &others);
  for (size_t i = 0; i < docs->n; i++) {
    msg_mongo_docs equal = {0};
    bson_t list = BSON_INITIALIZER, array;
    const bson_iter_t *wanted = msg_mongo_path_get(docs->at[i], local, &a);
    BSON_APPEND_ARRAY_BEGIN(&list, "v", &array);
    for (size_t k = 0; k < others.n; k++)
      if (msg_mongo_order(wanted, msg_mongo_path_get(others.at[k], foreign, &b)) == 0) {
        char key[16];
        snprintf(key, sizeof key, "%d", (int)equal.n++);
        BSON_APPEND_DOCUMENT(&array, key, others.at[k]);
      }
    bson_append_array_end(&list, &array);
    bson_iter_init_find(&found, &list, "v");
    msg_mongo_path_set(docs->at[i], text_in(how, "as"), &found);
    bson_destroy(&list);
  }
  msg_mongo_docs_clear(&others);
  bson_destroy(&any);
  return failed;
}

static mongoc_cursor_t *run(msg_mongo_use *u, const msg_mongo_scope *s, const char *collection,
                            bson_iter_t *stages, msg_mongo_docs *docs) {
  mongoc_cursor_t *failed = NULL;
  bson_iter_t stage;
  bson_t filter = BSON_INITIALIZER;
  bool more = bson_iter_next(stages) && bson_iter_recurse(stages, &stage) && bson_iter_next(&stage);
  bool matches = more && strcmp(bson_iter_key(&stage), "$match") == 0;
  if (matches) {
    uint32_t len;
    const uint8_t *data;
    bson_iter_document(&stage, &len, &data);
    bson_init_static(&filter, data, len);
  }
  failed = msg_mongo_plain_read(u, s, collection, &filter, NULL, docs);
  if (matches)
    more = bson_iter_next(stages);
  for (; more && !failed; more = bson_iter_next(stages)) {
    if (!bson_iter_recurse(stages, &stage) || !bson_iter_next(&stage))
      continue;
    if (strcmp(bson_iter_key(&stage), "$unionWith") == 0)
      failed = unite(u, s, &stage, docs);
    else if (strcmp(bson_iter_key(&stage), "$lookup") == 0)
      failed = look_up(u, s, &stage, docs);
    else if (!msg_mongo_stage(s, &stage, docs))
      msg_mongo_unknown(s, bson_iter_key(&stage));
  }
  return failed;
}

mongoc_cursor_t *msg_mongo_plain_aggregate(msg_mongo_use *u, const char *collection,
                                           const bson_t *pipeline) {
  char unknown[32] = "";
  msg_mongo_docs docs = {0};
  msg_mongo_scope s = {.now_ms = msg_mongo_plain_now_ms(u), .unknown = unknown};
  bson_iter_t stages;
  mongoc_cursor_t *cursor = NULL;
  if (bson_iter_init(&stages, pipeline))
    cursor = run(u, &s, collection, &stages, &docs);
  if (!cursor)
    cursor = cursor_of(u, collection, unknown, &docs);
  msg_mongo_docs_clear(&docs);
  return cursor;
}
