#include "store/mongo/format/poppydb_query.h"

#include <ctype.h>

enum context { FILTER, EXPRESSION, SUM, DATA };

/* A user's document can look like a Now. It stands under a field's name in a filter, in a $literal,
 * or in an update without stages. */
static enum context context_of(const bson_iter_t *it, enum context outer) {
  const char *key = bson_iter_key(it);
  if (outer == FILTER && strcmp(key, "$expr") != 0)
    return key[0] == '$' || isdigit((unsigned char)key[0]) ? FILTER : DATA;
  if (strcmp(key, "q") == 0 || strcmp(key, "query") == 0 || strcmp(key, "$match") == 0)
    return FILTER;
  const bool is_update = strcmp(key, "u") == 0 || strcmp(key, "update") == 0;
  if (strcmp(key, "$literal") == 0 || (is_update && BSON_ITER_HOLDS_DOCUMENT(it)))
    return DATA;
  return strcmp(key, "$add") == 0 ? SUM : EXPRESSION;
}

static void copy_at(bson_iter_t *from, enum context outer, int64_t now_ms, bson_t *to) {
  while (bson_iter_next(from)) {
    const char *key = bson_iter_key(from);
    const enum context inner = context_of(from, outer);
    bson_iter_t items;
    if (outer == SUM && BSON_ITER_HOLDS_UTF8(from) &&
        strcmp(bson_iter_utf8(from, nullptr), "$$NOW") == 0) {
      BSON_APPEND_DATE_TIME(to, key, now_ms);
    } else if (inner != DATA && bson_iter_recurse(from, &items)) {
      msg_auto_bson *child = bson_new();
      copy_at(&items, inner, now_ms, child);
      (BSON_ITER_HOLDS_ARRAY(from) ? bson_append_array : bson_append_document)(to, key, -1, child);
    } else {
      bson_append_iter(to, nullptr, 0, from);
    }
  }
  /* Beside such an operator, PoppyDB uses the index on _id only if the filter has an $and too. */
  if (outer == FILTER && bson_has_field(to, "_id") && !bson_has_field(to, "$and") &&
      (bson_has_field(to, "$expr") || bson_has_field(to, "$nor")))
    MSG_BSON_APPEND(to, {"$and": [{}]});
}

bson_t *msg_mongo_poppydb_query(const bson_t *doc, bool is_filter, int64_t now_ms) {
  bson_t *copy = bson_new();
  bson_iter_t it;
  if (bson_iter_init(&it, doc))
    copy_at(&it, is_filter ? FILTER : EXPRESSION, now_ms, copy);
  return copy;
}
