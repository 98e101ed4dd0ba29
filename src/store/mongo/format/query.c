#include "store/mongo/format/query.h"

#include <string.h>

#include "base/mem.h"

/* ---- pieces ---- */

msg_mongo_source msg_mongo_unite(msg_mongo_source_fn at, const void *arg, size_t from, size_t to) {
  enum { UNIONS_MAX = 30 }; /* Atlas's small tiers allow 50 stages, so further unions are nested. */
  const msg_mongo_source first = at(arg, from);
  const size_t per_union = (to - from) / UNIONS_MAX + 1;
  for (size_t i = from + 1; first.stages && i < to;) {
    const msg_mongo_source next = msg_mongo_unite(at, arg, i, BSON_MIN(i + per_union, to));
    i += next.stages ? per_union : 1;
    MSG_BSON_APPEND(first.stages, [If(next.stages) {"$unionWith": {
      "coll": Name(next.collection), "pipeline": [...Take(next.stages)]}}]);
  }
  return first;
}

bool msg_mongo_is_pipeline(const bson_t *doc) {
  bson_iter_t it;
  return doc && bson_iter_init(&it, doc) && bson_iter_next(&it) &&
         strcmp(bson_iter_key(&it), "0") == 0;
}

void msg_mongo_append_item(bson_t *array, uint32_t *n, bson_t *item) {
  char buffer[16];
  const char *key;
  bson_uint32_to_string((*n)++, &key, buffer, sizeof buffer);
  BSON_APPEND_DOCUMENT(array, key, item);
  bson_destroy(item);
}

bson_t *msg_mongo_join(const char *op, bson_t *a, bson_t *b) {
  if (!a || !b)
    return a ? a : b;
  return MSG_BSON({Name(op): [Take(a), Take(b)]});
}

void msg_mongo_append_ids(bson_t *doc, const char *key, const char *op, const msg_oid *ids,
                          size_t n) {
  MSG_BSON_APPEND(doc, {Name(key): {Name(op): ObjectIds(ids, n)}});
}

/* The server turns such an expression into a range of an index. Without memory it matches all. */
static void append_prefix(bson_t *array, const char *starred) {
  msg_str regex = MSG_STR_INIT;
  msg_str_append(&regex, "^");
  msg_mongo_append_quoted(&regex, starred);
  if (!regex.nomem)
    regex.s[regex.n - strlen("\\*")] = '\0';
  BSON_APPEND_REGEX(array, "", regex.nomem ? "^" : regex.s, "");
  msg_str_clear(&regex);
}

void msg_mongo_append_cover(bson_t *doc, const char *key, const msg_texts *cover, bool null) {
  msg_auto_bson *names = bson_new(); /* The template numbers these. */
  for (size_t i = 0; i < cover->n; i++) {
    const char *star = strrchr(cover->at[i], '*');
    if (star && !star[1])
      append_prefix(names, cover->at[i]);
    else
      BSON_APPEND_UTF8(names, "", cover->at[i]);
  }
  MSG_BSON_APPEND(doc, {Name(key): {"$in": [...Doc(names), If(null) null]}});
}

void msg_mongo_append_alive(bson_t *doc, int64_t now_ms) {
  MSG_BSON_APPEND(doc, {"delete_at": {"$not": {"$lte": Date(now_ms)}}});
}

void msg_mongo_append_alive_now(bson_t *doc) {
  MSG_BSON_APPEND(doc, {"$expr": {"$or": [{"$lte": ["$delete_at", null]},
                                          {"$gt": ["$delete_at", Now(0)]}]}});
}

void msg_mongo_append_expired_now(bson_t *doc) {
  MSG_BSON_APPEND(doc, {"$expr": {"$and": [{"$gt": ["$delete_at", null]},
                                           {"$lte": ["$delete_at", Now(0)]}]}});
}

bson_t *msg_mongo_due_filter(int64_t ms) {
  return MSG_BSON({"$or": [{"sq.until": {"$lte": Date(ms)}}, {"delete_at": {"$lte": Date(ms)}}]});
}

bson_t *msg_mongo_unnamed_filter(void) {
  return MSG_BSON({"topic": null, "name": {"$ne": null}});
}

void msg_mongo_append_untaken(bson_t *doc) {
  MSG_BSON_APPEND(doc, {"processed_by": {"$in": [null, []]}});
}

void msg_mongo_append_done(bson_t *doc) {
  MSG_BSON_APPEND(doc, {"sq.state": "done", "processed_by.0": {"$exists": true}});
}

void msg_mongo_append_there(bson_t *doc) {
  MSG_BSON_APPEND(doc, {"$nor": [{"sq.state": "done", "processed_by.0": {"$exists": true}}]});
}

void msg_mongo_append_any_topic(bson_t *doc) {
  MSG_BSON_APPEND(doc, {"topic": {"$ne": false}});
}

bson_t *msg_mongo_waiting_since_expr(void) {
  return MSG_BSON({"$cond": [{"$and": [{"$in": ["$sq.state", ["delayed", "blocked"]]},
                                       {"$gt": ["$timestamp", {"$toLong": Now(0)}]}]},
                             null,
                             {"$max": ["$timestamp", "$sq.sent"]}]});
}

void msg_mongo_append_quoted(msg_str *regex, const char *text) {
  for (; *text; text++) {
    if (strchr("\\^$.|?*+()[]{}-", *text))
      msg_str_append(regex, "\\");
    msg_str_appendn(regex, text, 1);
  }
}

/* ---- is there one? ---- */

int msg_mongo_note_id(void *ids, const bson_t *doc, msg_err *err) {
  msg_oid id;
  if (msg_mongo_get_oid(doc, "_id", &id) && msg_mongo_ids_add(ids, &id) != MSG_OK)
    return msg_err_nomem(err);
  return MSG_OK;
}

bson_t *msg_mongo_record_range(const msg_record_range *range) {
  char *from = bson_strdup_printf("%s/%s", range->kind, range->from ? range->from : "");
  char *to = range->to ? bson_strdup_printf("%s/%s", range->kind, range->to)
                       : bson_strdup_printf("%s%c", range->kind, '/' + 1);
  bson_t *filter = MSG_BSON({"_id": {"$gte": Text(from), "$lt": Text(to)}});
  bson_free(from);
  bson_free(to);
  return filter;
}
