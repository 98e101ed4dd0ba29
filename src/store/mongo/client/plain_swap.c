#include "store/mongo/client/plain_swap.h"

#include <ctype.h>

#include "base/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/plain.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/statement.h"
#include "store/mongo/eval/plain_match.h"
#include "store/mongo/eval/plain_order.h"
#include "store/mongo/format/document.h"

#define PAUSE_MS 1

static bool is_pipeline(const bson_t *change) {
  bson_iter_t it;
  return bson_iter_init(&it, change) && bson_iter_next(&it) && bson_iter_key(&it)[0] != '$';
}

static bool must_swap(const bson_t *filter, const bson_t *change) {
  return msg_mongo_computes(filter) || (change && is_pipeline(change));
}

/* ---- the fields that matter ---- */

/* {field: 1}: the first part of a path. */
static void note_field(const char *path, bson_t *out) {
  char *name = bson_strndup(path, strcspn(path, "."));
  if (!bson_has_field(out, name))
    BSON_APPEND_INT32(out, name, 1);
  bson_free(name);
}

/* "$field" anywhere in an expression. */
static void note_expression(const bson_iter_t *expr, bson_t *out) {
  bson_iter_t it;
  if (BSON_ITER_HOLDS_UTF8(expr)) {
    const char *text = bson_iter_utf8(expr, NULL);
    if (text[0] == '$' && text[1] != '$' && text[1])
      note_field(text + 1, out);
  } else if (BSON_ITER_HOLDS_DOCUMENT(expr) || BSON_ITER_HOLDS_ARRAY(expr)) {
    bson_iter_recurse(expr, &it);
    while (bson_iter_next(&it))
      note_expression(&it, out);
  }
}

/* Of {field: condition, $and: [...], $expr: ...}; also of a list of such, and of {field:
 * expression}. */
static void note_fields(bson_iter_t *it, bson_t *out) {
  bson_iter_t in;
  while (bson_iter_next(it)) {
    const char *key = bson_iter_key(it);
    bool list = key[0] == '$' && BSON_ITER_HOLDS_ARRAY(it);
    if (list || (isdigit((unsigned char)key[0]) && BSON_ITER_HOLDS_DOCUMENT(it))) {
      bson_iter_recurse(it, &in);
      note_fields(&in, out);
      continue;
    }
    if (key[0] != '$')
      note_field(key, out);
    note_expression(it, out);
  }
}

/* {$set: {...}} or {$unset: [...]}. */
static void note_stage(const bson_iter_t *stage, bson_t *out) {
  bson_iter_t it, in;
  bson_iter_recurse(stage, &it);
  if (!bson_iter_next(&it))
    return;
  if (BSON_ITER_HOLDS_UTF8(&it)) {
    note_field(bson_iter_utf8(&it, NULL), out);
    return;
  }
  bson_iter_recurse(&it, &in);
  if (BSON_ITER_HOLDS_DOCUMENT(&it))
    note_fields(&in, out);
  else
    while (bson_iter_next(&in))
      note_field(bson_iter_utf8(&in, NULL), out);
}

static bson_t *fields_of(const bson_t *filter, const bson_t *change) {
  bson_t *out = BCON_NEW("_id", BCON_INT32(1));
  bson_iter_t it;
  bson_iter_init(&it, filter);
  note_fields(&it, out);
  if (change && is_pipeline(change)) {
    bson_iter_init(&it, change);
    while (bson_iter_next(&it))
      note_stage(&it, out);
  }
  return out;
}

/* ---- one document ---- */

/* The document as it was read, as far as that matters. Without $eq, PoppyDB lets a document pass
 * that has more. */
static void append_guard(const bson_t *fields, const bson_t *doc, bson_t *out) {
  bson_iter_t field, it;
  bson_iter_init(&field, fields);
  while (bson_iter_next(&field)) {
    const char *name = bson_iter_key(&field);
    if (!bson_iter_init_find(&it, doc, name))
      BCON_APPEND(out, name, "{", "$exists", BCON_BOOL(false), "}");
    else if (BSON_ITER_HOLDS_DOCUMENT(&it))
      BCON_APPEND(out, name, "{", "$eq", BCON_ITER(&it), "}");
    else
      bson_append_iter(out, name, -1, &it);
  }
}

/* The fields that the first has, and the second has not so. */
static void append_difference(const bson_t *a, const bson_t *b, bool values, bson_t *out) {
  bson_iter_t it, other;
  bson_iter_init(&it, a);
  while (bson_iter_next(&it)) {
    const char *name = bson_iter_key(&it);
    bool there = bson_iter_init_find(&other, b, name);
    if (values ? !there || msg_mongo_order(&it, &other) != 0 : !there)
      bson_append_iter(out, name, -1, &it);
  }
}

/* {$set, $unset} that make `now` of `was`. */
static bson_t *difference(const bson_t *was, const bson_t *now) {
  bson_t *out = bson_new(), set = BSON_INITIALIZER, unset = BSON_INITIALIZER;
  append_difference(now, was, true, &set);
  append_difference(was, now, false, &unset);
  if (!bson_empty(&set))
    BSON_APPEND_DOCUMENT(out, "$set", &set);
  if (!bson_empty(&unset))
    BSON_APPEND_DOCUMENT(out, "$unset", &unset);
  bson_destroy(&set);
  bson_destroy(&unset);
  return out;
}

/* ---- all of them ---- */

struct swapping {
  msg_mongo_use *u;
  const char *collection;
  const bson_t *filter, *change, *fields;
  bson_t done; /* ids, under any names */
  int64_t matched;
};

/* An extended lease matches again. */
static bool is_done(const struct swapping *w, const bson_t *doc) {
  bson_iter_t id, it;
  bool is = false;
  bson_iter_init_find(&id, doc, "_id");
  bson_iter_init(&it, &w->done);
  while (!is && bson_iter_next(&it))
    is = msg_mongo_order(&it, &id) == 0;
  return is;
}

static void count_one(struct swapping *w, const bson_t *doc) {
  bson_iter_t id;
  w->matched++;
  if (bson_iter_init_find(&id, doc, "_id"))
    bson_append_iter(&w->done, "", 0, &id);
}

/* NULL: the change is no pipeline. */
static bson_t *change_of(const struct swapping *w, const msg_mongo_scope *s, const bson_t *doc) {
  if (!w->change || !is_pipeline(w->change))
    return NULL;
  bson_t *now = bson_copy(doc);
  msg_mongo_stages_change(s, w->change, now);
  bson_t *change = difference(doc, now);
  bson_destroy(now);
  return change;
}

/* *missed: others changed it meanwhile. */
static bool write_one(struct swapping *w, const msg_mongo_scope *s, const bson_t *doc, bool *missed,
                      bson_t *reply, bson_error_t *error) {
  bson_t guard = BSON_INITIALIZER, *change = change_of(w, s, doc);
  bool ok = true, hit = change && bson_empty(change);
  append_guard(w->fields, doc, &guard);
  if (!hit && !s->unknown[0]) {
    msg_mongo_statement one = {&guard, change ? change : w->change, MSG_MONGO_WRITE_ONE, NULL};
    bson_destroy(reply);
    ok = msg_mongo_statement_run(w->u, w->collection, one, NULL, reply, error);
    hit = msg_mongo_get_int(reply, "n", 0) > 0;
  }
  if (hit)
    count_one(w, doc);
  *missed = *missed || !hit;
  if (change)
    bson_destroy(change);
  bson_destroy(&guard);
  return ok;
}

static bool write_docs(struct swapping *w, const msg_mongo_scope *s, const msg_mongo_docs *docs,
                       bool *missed, bson_t *reply, bson_error_t *error) {
  bool ok = true;
  for (size_t i = 0; ok && !s->unknown[0] && i < docs->n; i++)
    if (!is_done(w, docs->at[i]))
      ok = write_one(w, s, docs->at[i], missed, reply, error);
  if (ok && s->unknown[0]) {
    bson_set_error(error, MONGOC_ERROR_QUERY, 1, "%s is not known for this server", s->unknown);
    ok = false;
  }
  return ok;
}

/* *missed: others changed some meanwhile. */
static bool try_all(struct swapping *w, bool *missed, bson_t *reply, bson_error_t *error) {
  char unknown[32] = "";
  msg_mongo_docs docs = {0};
  msg_mongo_scope s = {.now_ms = msg_mongo_plain_now_ms(w->u), .unknown = unknown};
  bson_t *opts = BCON_NEW("projection", BCON_DOCUMENT(w->fields));
  const bson_t *why = NULL;
  mongoc_cursor_t *failed = msg_mongo_plain_read(w->u, &s, w->collection, w->filter, opts, &docs);
  bool ok = !failed;
  *missed = false;
  if (failed && mongoc_cursor_error_document(failed, error, &why) && why) {
    bson_destroy(reply);
    bson_copy_to(why, reply);
  }
  if (ok)
    ok = write_docs(w, &s, &docs, missed, reply, error);
  if (failed)
    mongoc_cursor_destroy(failed);
  msg_mongo_docs_clear(&docs);
  bson_destroy(opts);
  return ok;
}

/* Nothing is to be computed. */
static bool just_write(msg_mongo_use *u, const char *collection, const bson_t *filter,
                       const bson_t *change, bson_t *reply, bson_error_t *error) {
  bson_t same = BSON_INITIALIZER;
  msg_mongo_weaken(filter, &same);
  msg_mongo_statement all = {&same, change, MSG_MONGO_WRITE_MANY, NULL};
  bool ok = msg_mongo_statement_run(u, collection, all, NULL, reply, error);
  bson_destroy(&same);
  return ok;
}

bool msg_mongo_swap(msg_mongo_use *u, const char *collection, const bson_t *filter,
                    const bson_t *change, bson_t *reply, bson_error_t *error) {
  if (!must_swap(filter, change))
    return just_write(u, collection, filter, change, reply, error);
  bson_t *fields = fields_of(filter, change);
  struct swapping w = {u, collection, filter, change, fields, BSON_INITIALIZER, 0};
  bool missed, ok;
  bson_init(reply);
  msg_mongo_retry retry = msg_mongo_retry_begin(&u->timeout);
  do {
    const int64_t before = w.matched;
    ok = try_all(&w, &missed, reply, error);
    if (w.matched > before) /* The next pass does not repeat these documents. */
      retry = msg_mongo_retry_begin(&u->timeout);
  } while (ok && missed && msg_mongo_retry_after(&retry, PAUSE_MS));
  if (ok && missed) {
    bson_set_error(error, MONGOC_ERROR_SERVER, MSG_MONGO_WRITE_CONFLICT,
                   "others were faster all the time");
    ok = false;
  }
  if (ok) {
    bson_destroy(reply);
    bson_init(reply);
    BSON_APPEND_INT64(reply, "n", w.matched);
    BSON_APPEND_INT64(reply, "nModified", change ? w.matched : 0);
  }
  bson_destroy(&w.done);
  bson_destroy(fields);
  return ok;
}
