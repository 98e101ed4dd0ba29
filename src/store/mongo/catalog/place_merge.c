#include "store/mongo/catalog/place_merge.h"
#include "store/mongo/client/read.h"

#include <string.h>

void msg_mongo_rows_begin(msg_mongo_rows *r, mongoc_cursor_t *cursor) {
  *r = (msg_mongo_rows){.cursor = cursor};
}

void msg_mongo_rows_begin_merged(msg_mongo_rows *r, mongoc_cursor_t *cursor, const bson_t *first) {
  *r = (msg_mongo_rows){.cursor = cursor, .merges = true, .ended = !first};
  r->ahead = first ? bson_copy(first) : NULL;
}

static void drop(bson_t **doc) {
  if (*doc)
    bson_destroy(*doc);
  *doc = NULL;
}

void msg_mongo_rows_end(msg_mongo_rows *r) {
  if (r->cursor)
    mongoc_cursor_destroy(r->cursor);
  r->cursor = NULL;
  drop(&r->row);
  drop(&r->ahead);
}

static bool is_same(const bson_t *a, const bson_t *b) {
  msg_oid x, y;
  return msg_mongo_get_oid(a, "_id", &x) && msg_mongo_get_oid(b, "_id", &y) &&
         msg_oid_cmp(&x, &y) == 0;
}

/* Points `out` at the document's processed_by. Returns NULL if that is no array. */
static const bson_t *marks_of(const bson_t *doc, bson_t *out) {
  bson_iter_t it;
  if (!bson_iter_init_find(&it, doc, "processed_by") || !BSON_ITER_HOLDS_ARRAY(&it))
    return NULL;
  const bson_value_t *v = bson_iter_value(&it);
  return bson_init_static(out, v->value.v_doc.data, v->value.v_doc.data_len) ? out : NULL;
}

/* `doc`, processed by those of the copy as well. */
static bson_t *merged(const bson_t *doc, const bson_t *copy) {
  bson_t *out = bson_new(), first, second;
  bson_copy_to_excluding_noinit(doc, out, "processed_by", NULL);
  return MSG_BSON_APPEND(out, {"processed_by": [...Doc(marks_of(doc, &first)),
                                                ...Doc(marks_of(copy, &second))]});
}

int msg_mongo_rows_next(msg_mongo_rows *r, msg_mongo_use *u, const char *what, const bson_t **doc,
                        msg_err *err) {
  const bson_t *next;
  int rc = MSG_NOTFOUND;
  if (!r->merges)
    return msg_mongo_next(u, r->cursor, what, doc, err);
  drop(&r->row);
  r->row = r->ahead;
  r->ahead = NULL;
  while (!r->ended && (rc = msg_mongo_next(u, r->cursor, what, &next, err)) == MSG_OK) {
    if (!r->row) {
      r->row = bson_copy(next);
    } else if (is_same(r->row, next)) {
      bson_t *both = merged(r->row, next);
      drop(&r->row);
      r->row = both;
    } else {
      r->ahead = bson_copy(next);
      break;
    }
  }
  r->ended = r->ended || rc != MSG_OK;
  if (rc == MSG_NOTFOUND && r->row)
    rc = MSG_OK;
  *doc = r->row;
  return rc;
}
