#include "store/mongo/eval/plain_stages.h"

#include <stdio.h>
#include <stdlib.h>

#include "store/mongo/eval/plain_match.h"
#include "store/mongo/eval/plain_order.h"
#include "store/mongo/eval/plain_path.h"

#define PATH_MAX_LEN 256

/* ---- documents ---- */

void msg_mongo_docs_add(msg_mongo_docs *docs, bson_t *doc) {
  if (docs->n == docs->cap) {
    docs->cap = 2 * docs->cap + 16;
    docs->at = bson_realloc(docs->at, docs->cap * sizeof *docs->at);
  }
  docs->at[docs->n++] = doc;
}

void msg_mongo_docs_clear(msg_mongo_docs *docs) {
  for (size_t i = 0; i < docs->n; i++)
    bson_destroy(docs->at[i]);
  bson_free(docs->at);
  *docs = (msg_mongo_docs){0};
}

static void drop(msg_mongo_docs *docs, size_t from) {
  while (docs->n > from)
    bson_destroy(docs->at[--docs->n]);
}

static msg_mongo_scope about(const msg_mongo_scope *s, const bson_t *doc) {
  msg_mongo_scope own = *s;
  own.doc = doc;
  return own;
}

/* ---- stages that change each document ---- */

static bool is_nested(const bson_iter_t *value, bson_iter_t *fields) {
  bson_iter_t first;
  if (!BSON_ITER_HOLDS_DOCUMENT(value) || !bson_iter_recurse(value, fields))
    return false;
  first = *fields;
  return bson_iter_next(&first) && bson_iter_key(&first)[0] != '$';
}

/* Of the fields, all computed from what s->doc was; texts and numbers are expressions, too. */
static void set_fields(const msg_mongo_scope *s, bson_iter_t *fields, const char *under,
                       bson_t *doc) {
  char path[PATH_MAX_LEN];
  bson_iter_t nested, it;
  while (bson_iter_next(fields)) {
    snprintf(path, sizeof path, "%s%s%s", under, under[0] ? "." : "", bson_iter_key(fields));
    if (is_nested(fields, &nested)) {
      set_fields(s, &nested, path, doc);
      continue;
    }
    bson_t value = BSON_INITIALIZER;
    msg_mongo_evaluate(s, fields, "v", &value);
    msg_mongo_path_set(doc, path, bson_iter_init_find(&it, &value, "v") ? &it : NULL);
    bson_destroy(&value);
  }
}

static void set(const msg_mongo_scope *s, const bson_iter_t *how, bson_t *doc) {
  bson_t before;
  bson_iter_t fields;
  bson_copy_to(doc, &before);
  msg_mongo_scope own = about(s, &before);
  bson_iter_recurse(how, &fields);
  set_fields(&own, &fields, "", doc);
  bson_destroy(&before);
}

static void unset(const msg_mongo_scope *s, const bson_iter_t *how, bson_t *doc) {
  bson_iter_t e;
  (void)s;
  if (BSON_ITER_HOLDS_UTF8(how)) {
    msg_mongo_path_unset(doc, bson_iter_utf8(how, NULL));
    return;
  }
  bson_iter_recurse(how, &e);
  while (bson_iter_next(&e))
    msg_mongo_path_unset(doc, bson_iter_utf8(&e, NULL));
}

static bool is_flag(const bson_iter_t *it) {
  return BSON_ITER_HOLDS_BOOL(it) || BSON_ITER_HOLDS_INT(it) || BSON_ITER_HOLDS_DOUBLE(it);
}

/* Those fields, and what is on the way to them, in the order of the document. */
static void include(bson_iter_t *fields, const char *under, const bson_t *wanted, bson_t *out) {
  char path[PATH_MAX_LEN];
  bson_iter_t it, nested;
  while (bson_iter_next(fields)) {
    int n =
        snprintf(path, sizeof path, "%s%s%s", under, under[0] ? "." : "", bson_iter_key(fields));
    bool whole = bson_iter_init_find(&it, wanted, path) && is_flag(&it), part = false;
    whole = whole || (strcmp(path, "_id") == 0 && !bson_has_field(wanted, "_id"));
    bson_iter_init(&it, wanted);
    while (!whole && !part && bson_iter_next(&it))
      part = strncmp(bson_iter_key(&it), path, (size_t)n) == 0 && bson_iter_key(&it)[n] == '.';
    if (whole) {
      bson_append_iter(out, NULL, 0, fields);
    } else if (part && BSON_ITER_HOLDS_DOCUMENT(fields) && bson_iter_recurse(fields, &nested)) {
      bson_t sub;
      BSON_APPEND_DOCUMENT_BEGIN(out, bson_iter_key(fields), &sub);
      include(&nested, path, wanted, &sub);
      bson_append_document_end(out, &sub);
    }
  }
}

static void project(const msg_mongo_scope *s, const bson_iter_t *how, bson_t *doc) {
  bson_t wanted, computed = BSON_INITIALIZER, out = BSON_INITIALIZER;
  bson_iter_t it;
  uint32_t len;
  const uint8_t *data;
  bson_iter_document(how, &len, &data);
  bson_init_static(&wanted, data, len);
  bson_iter_init(&it, doc);
  include(&it, "", &wanted, &out);
  bson_iter_init(&it, &wanted);
  while (bson_iter_next(&it))
    if (!is_flag(&it))
      bson_append_iter(&computed, NULL, 0, &it);
  msg_mongo_scope own = about(s, doc);
  bson_iter_init(&it, &computed);
  set_fields(&own, &it, "", &out);
  bson_destroy(&computed);
  bson_reinit(doc);
  bson_concat(doc, &out);
  bson_destroy(&out);
}

typedef void (*change_fn)(const msg_mongo_scope *s, const bson_iter_t *how, bson_t *doc);

static change_fn change_named(const char *name) {
  static const struct {
    const char *name;
    change_fn fn;
  } all[] = {{"$set", set}, {"$addFields", set}, {"$unset", unset}, {"$project", project}};
  for (size_t i = 0; i < sizeof all / sizeof all[0]; i++)
    if (strcmp(all[i].name, name) == 0)
      return all[i].fn;
  return NULL;
}

void msg_mongo_stages_change(const msg_mongo_scope *s, const bson_t *pipeline, bson_t *doc) {
  bson_iter_t stages, stage;
  bson_iter_init(&stages, pipeline);
  while (bson_iter_next(&stages)) {
    bool any = bson_iter_recurse(&stages, &stage) && bson_iter_next(&stage);
    change_fn fn = any ? change_named(bson_iter_key(&stage)) : NULL;
    if (fn)
      fn(s, &stage, doc);
    else
      msg_mongo_unknown(s, any ? bson_iter_key(&stage) : "{}");
  }
}

/* ---- stages of all documents ---- */

static void match(const msg_mongo_scope *s, const bson_iter_t *how, msg_mongo_docs *docs) {
  bson_t filter;
  uint32_t len;
  const uint8_t *data;
  size_t n = 0;
  bson_iter_document(how, &len, &data);
  bson_init_static(&filter, data, len);
  for (size_t i = 0; i < docs->n; i++) {
    msg_mongo_scope own = about(s, docs->at[i]);
    bson_t *doc = docs->at[i];
    if (msg_mongo_match(&own, &filter))
      docs->at[n++] = doc;
    else
      bson_destroy(doc);
  }
  docs->n = n;
}

static void limit(const msg_mongo_scope *s, const bson_iter_t *how, msg_mongo_docs *docs) {
  (void)s;
  drop(docs, (size_t)bson_iter_as_int64(how));
}

/* One for each element; what has none goes. */
static void unwind(const msg_mongo_scope *s, const bson_iter_t *how, msg_mongo_docs *docs) {
  msg_mongo_docs out = {0};
  bson_iter_t it, field, e;
  const char *path = bson_iter_recurse(how, &it) && bson_iter_find(&it, "path")
                         ? bson_iter_utf8(&it, NULL) + 1
                         : "";
  (void)s;
  for (size_t i = 0; i < docs->n; i++) {
    bool there = msg_mongo_path_get(docs->at[i], path, &field) && msg_mongo_rank(&field) > 1;
    bool array = there && BSON_ITER_HOLDS_ARRAY(&field) && bson_iter_recurse(&field, &e);
    if (there && !array)
      msg_mongo_docs_add(&out, bson_copy(docs->at[i]));
    while (array && bson_iter_next(&e)) {
      bson_t *doc = bson_copy(docs->at[i]);
      msg_mongo_path_set(doc, path, &e);
      msg_mongo_docs_add(&out, doc);
    }
  }
  msg_mongo_docs_clear(docs);
  *docs = out;
}

struct sorted {
  bson_t *doc;
  const bson_iter_t *by;
  size_t i;
};

static int by_spec(const void *pa, const void *pb) {
  const struct sorted *a = pa, *b = pb;
  bson_iter_t by, av, bv;
  bson_iter_recurse(a->by, &by);
  while (bson_iter_next(&by)) {
    const char *path = bson_iter_key(&by);
    int c = msg_mongo_order(msg_mongo_path_get(a->doc, path, &av),
                            msg_mongo_path_get(b->doc, path, &bv));
    if (c)
      return bson_iter_as_int64(&by) < 0 ? -c : c;
  }
  return a->i < b->i ? -1 : 1;
}

static void sort(const msg_mongo_scope *s, const bson_iter_t *how, msg_mongo_docs *docs) {
  struct sorted *all = bson_malloc0((docs->n + 1) * sizeof *all);
  (void)s;
  for (size_t i = 0; i < docs->n; i++)
    all[i] = (struct sorted){docs->at[i], how, i};
  if (docs->n)
    qsort(all, docs->n, sizeof *all, by_spec);
  for (size_t i = 0; i < docs->n; i++)
    docs->at[i] = all[i].doc;
  bson_free(all);
}

/* ---- $group ---- */

/* One more value for {$operator: expression}. */
static void accumulate(const msg_mongo_scope *s, const bson_iter_t *field, bool first,
                       bson_t *group) {
  const char *name = bson_iter_key(field);
  bson_iter_t op, it;
  bson_t values = BSON_INITIALIZER, out = BSON_INITIALIZER;
  bson_iter_recurse(field, &op);
  bson_iter_next(&op);
  const char *what = bson_iter_key(&op);
  bool sums = strcmp(what, "$sum") == 0;
  if (!first && bson_iter_init_find(&it, group, name))
    bson_append_iter(&values, "0", -1, &it);
  else if (sums)
    BSON_APPEND_INT32(&values, "0", 0);
  msg_mongo_evaluate(s, &op, "1", &values);
  if (strcmp(what, "$first") == 0) {
    if (first && bson_iter_init_find(&it, &values, "1"))
      bson_append_iter(&out, "v", -1, &it);
  } else if (sums && !(bson_iter_init_find(&it, &values, "1") && msg_mongo_rank(&it) == 2)) {
    if (bson_iter_init_find(&it, &values, "0")) /* what is no number counts nothing */
      bson_append_iter(&out, "v", -1, &it);
  } else if (!msg_mongo_operate(sums ? "$add" : what, &values, 2, "v", &out)) {
    msg_mongo_unknown(s, what);
  }
  if (bson_iter_init_find(&it, &out, "v"))
    msg_mongo_path_set(group, name, &it);
  else if (first)
    BSON_APPEND_NULL(group, name);
  bson_destroy(&values);
  bson_destroy(&out);
}

/* The group of that id; a new one is behind the others. */
static bson_t *group_of(msg_mongo_docs *groups, const bson_t *id, bool *first) {
  bson_iter_t a, b;
  bson_iter_init_find(&a, id, "_id");
  *first = false;
  for (size_t i = 0; i < groups->n; i++)
    if (bson_iter_init_find(&b, groups->at[i], "_id") && msg_mongo_order(&a, &b) == 0)
      return groups->at[i];
  *first = true;
  msg_mongo_docs_add(groups, bson_copy(id));
  return groups->at[groups->n - 1];
}

static void group(const msg_mongo_scope *s, const bson_iter_t *how, msg_mongo_docs *docs) {
  msg_mongo_docs groups = {0};
  for (size_t i = 0; i < docs->n; i++) {
    msg_mongo_scope own = about(s, docs->at[i]);
    bson_t id = BSON_INITIALIZER;
    bson_iter_t field;
    bool first;
    bson_iter_recurse(how, &field);
    bson_iter_find(&field, "_id");
    msg_mongo_evaluate(&own, &field, "_id", &id);
    if (bson_empty(&id))
      BSON_APPEND_NULL(&id, "_id");
    bson_t *to = group_of(&groups, &id, &first);
    bson_iter_recurse(how, &field);
    while (bson_iter_next(&field))
      if (strcmp(bson_iter_key(&field), "_id") != 0)
        accumulate(&own, &field, first, to);
    bson_destroy(&id);
  }
  msg_mongo_docs_clear(docs);
  *docs = groups;
}

bool msg_mongo_stage(const msg_mongo_scope *s, const bson_iter_t *stage, msg_mongo_docs *docs) {
  static const struct {
    const char *name;
    void (*run)(const msg_mongo_scope *, const bson_iter_t *, msg_mongo_docs *);
  } all[] = {{"$match", match},
             {"$limit", limit},
             {"$unwind", unwind},
             {"$sort", sort},
             {"$group", group}};
  const char *name = bson_iter_key(stage);
  change_fn change = change_named(name);
  for (size_t i = 0; change && i < docs->n; i++)
    change(s, stage, docs->at[i]);
  for (size_t i = 0; i < sizeof all / sizeof all[0]; i++)
    if (strcmp(all[i].name, name) == 0) {
      all[i].run(s, stage, docs);
      return true;
    }
  return change != NULL;
}
