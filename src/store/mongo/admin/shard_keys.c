#include "store/mongo/admin/shard_keys.h"

#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"

#define ITEM      "shard key"
#define SUPPORTED "{topic: 1}, or {_id: \"hashed\"} for one busy topic without groups"

struct report {
  const msg_mongo_session *s;
  msg_mongo_places places;
  msg_describe_fn fn;
  void *arg;
  int rows;
};

enum contents { FOREIGN, MESSAGES, BOOKKEEPING };

static enum contents contents_of(const struct report *r, const char *collection) {
  const msg_mongo_names *names = &r->s->names;
  for (size_t i = 0; i < r->places.n; i++) {
    if (strcmp(collection, r->places.at[i]->at.messages) == 0)
      return MESSAGES;
    if (strcmp(collection, r->places.at[i]->at.locks) == 0)
      return BOOKKEEPING;
  }
  bool ours = strcmp(collection, names->keys) == 0 || strcmp(collection, names->leases) == 0 ||
              strcmp(collection, names->participants) == 0;
  return ours ? BOOKKEEPING : FOREIGN;
}

/* `entry` is {_id: "database.collection", key}. */
static int describe_key(struct report *r, const bson_t *entry, msg_err *err) {
  const char *name = msg_mongo_get_text(entry, "_id");
  const char *dot = name ? strchr(name, '.') : NULL;
  enum contents contents = dot ? contents_of(r, dot + 1) : FOREIGN;
  bson_iter_t key, field;
  if (contents == FOREIGN || !bson_iter_init_find(&key, entry, "key") ||
      !bson_iter_recurse(&key, &field))
    return MSG_OK;

  msg_str text = MSG_STR_INIT;
  bool supported = false;
  msg_str_appendf(&text, "%s: {", dot + 1);
  for (int i = 0; bson_iter_next(&field); i++) {
    const char *path = bson_iter_key(&field);
    bool hashed = BSON_ITER_HOLDS_UTF8(&field);
    supported = i == 0 && (strcmp(path, "topic") == 0 || (hashed && strcmp(path, "_id") == 0));
    msg_str_appendf(&text, "%s%s: %s", i ? ", " : "", path, hashed ? "\"hashed\"" : "1");
  }
  msg_str_append(&text, "}");
  const char *advice = NULL;
  if (contents == BOOKKEEPING)
    advice = "sharding this collection is not supported: shard only the messages";
  else if (!supported)
    advice = "this shard key is not supported: use " SUPPORTED;
  int rc = text.s ? r->fn(r->arg, ITEM, text.s, advice) : msg_err_nomem(err);
  r->rows++;
  msg_str_clear(&text);
  return rc;
}

/* Destroys the cursor. Returns MSG_NOTFOUND after its last row. */
static int describe_keys(struct report *r, msg_mongo_use *u, mongoc_cursor_t *cursor,
                         msg_err *err) {
  const bson_t *entry;
  int rc;
  while ((rc = msg_mongo_next(u, cursor, "doctor", &entry, err)) == MSG_OK &&
         (rc = describe_key(r, entry, err)) == MSG_OK)
    ;
  mongoc_cursor_destroy(cursor);
  return rc;
}

/* The role readWrite may use this stage, but older servers do not have it. */
static mongoc_cursor_t *query_catalog(msg_mongo_use *u) {
  mongoc_database_t *database = mongoc_client_get_database(u->client, u->store->db);
  msg_auto_bson *pipeline =
      MSG_BSON([{"$listClusterCatalog": {}},
                {"$match": {"sharded": true}},
                {"$project": {"_id": "$ns", "key": "$shardKey"}}]);
  mongoc_cursor_t *cursor = mongoc_database_aggregate(database, pipeline, NULL, NULL);
  mongoc_database_destroy(database);
  return cursor;
}

/* Every server has this collection, but the role readWrite may not read it. */
static mongoc_cursor_t *query_config(msg_mongo_use *u) {
  char from[128], to[128];
  snprintf(from, sizeof from, "%s.", u->store->db);
  snprintf(to, sizeof to, "%s/", u->store->db); /* The slash follows the dot in ASCII. */
  mongoc_collection_t *c = mongoc_client_get_collection(u->client, "config", "collections");
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$gt": Text(from), "$lt": Text(to)}, "unsplittable": {"$ne": true}});
  mongoc_cursor_t *cursor = mongoc_collection_find_with_opts(c, filter, NULL, NULL);
  mongoc_collection_destroy(c);
  return cursor;
}

int msg_mongo_shard_keys_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                  void *arg, msg_err *err) {
  struct report r = {.s = s, .fn = fn, .arg = arg};
  int rc = msg_mongo_places_all(s, u, &r.places, err);
  if (rc == MSG_OK)
    rc = describe_keys(&r, u, query_config(u), err);
  if (rc == MSG_AUTH)
    rc = describe_keys(&r, u, query_catalog(u), err);
  msg_mongo_places_clear(&r.places);
  if (rc == MSG_AUTH || rc == MSG_BACKEND)
    return fn(arg, ITEM, "unknown without the role clusterMonitor", NULL);
  if (rc != MSG_NOTFOUND)
    return rc;
  return r.rows > 0 ? MSG_OK : fn(arg, ITEM, "none: the queue is not sharded", NULL);
}
