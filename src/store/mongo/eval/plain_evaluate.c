#include "store/mongo/eval/plain_evaluate.h"

#include <stdio.h>

#include "store/mongo/eval/plain_order.h"
#include "store/mongo/eval/plain_path.h"

void msg_mongo_unknown(const msg_mongo_scope *s, const char *name) {
  snprintf(s->unknown, 32, "%s", name);
}

bool msg_mongo_is_true(const msg_mongo_scope *s, const bson_iter_t *expr) {
  bson_t value = BSON_INITIALIZER;
  bson_iter_t it;
  msg_mongo_evaluate(s, expr, "v", &value);
  int rank = bson_iter_init_find(&it, &value, "v") ? msg_mongo_rank(&it) : 0;
  bool counts = rank == 2 || rank == 8; /* numbers, booleans */
  bool is = rank > 1 && (!counts || bson_iter_as_bool(&it));
  bson_destroy(&value);
  return is;
}

/* ---- operands ---- */

/* The one of that number: a single one may stand without an array. */
static bool operand(const bson_iter_t *args, int i, bson_iter_t *out) {
  if (!BSON_ITER_HOLDS_ARRAY(args)) {
    *out = *args;
    return i == 0;
  }
  bool there = bson_iter_recurse(args, out) && bson_iter_next(out);
  while (there && i-- > 0)
    there = bson_iter_next(out);
  return there;
}

/* The one of that name. */
static bool named(const bson_iter_t *args, const char *name, bson_iter_t *out) {
  return BSON_ITER_HOLDS_DOCUMENT(args) && bson_iter_recurse(args, out) &&
         bson_iter_find(out, name);
}

/* ---- operators that do not need all their operands, or give them names ---- */

#define OPERATOR(fn)                                                                               \
  static void fn(const msg_mongo_scope *s, const bson_iter_t *args, const char *key, bson_t *out)

OPERATOR(literal) {
  (void)s;
  bson_append_iter(out, key, -1, args);
}

static void append_any(const msg_mongo_scope *s, const bson_iter_t *args, bool wanted,
                       const char *key, bson_t *out) {
  bson_iter_t it;
  bool found = false;
  for (int i = 0; !found && operand(args, i, &it); i++)
    found = msg_mongo_is_true(s, &it) == wanted;
  BSON_APPEND_BOOL(out, key, found == wanted);
}

OPERATOR(or_) {
  append_any(s, args, true, key, out);
}

OPERATOR(and_) {
  append_any(s, args, false, key, out);
}

OPERATOR(not_) {
  bson_iter_t it;
  BSON_APPEND_BOOL(out, key, !(operand(args, 0, &it) && msg_mongo_is_true(s, &it)));
}

OPERATOR(cond) {
  bson_iter_t it;
  bool is = operand(args, 0, &it) && msg_mongo_is_true(s, &it);
  if (operand(args, is ? 1 : 2, &it))
    msg_mongo_evaluate(s, &it, key, out);
}

OPERATOR(switch_) {
  bson_iter_t it, branch, part;
  bool any = named(args, "branches", &it) && bson_iter_recurse(&it, &branch);
  while (any && bson_iter_next(&branch))
    if (named(&branch, "case", &part) && msg_mongo_is_true(s, &part)) {
      if (named(&branch, "then", &part))
        msg_mongo_evaluate(s, &part, key, out);
      return;
    }
  if (named(args, "default", &it))
    msg_mongo_evaluate(s, &it, key, out);
}

/* The first that is not null, or the last. */
OPERATOR(if_null) {
  bson_iter_t it, next, value;
  for (int i = 0; operand(args, i, &it); i++) {
    bson_t v = BSON_INITIALIZER;
    msg_mongo_evaluate(s, &it, "v", &v);
    bool there = bson_iter_init_find(&value, &v, "v");
    bool ends = (there && !BSON_ITER_HOLDS_NULL(&value)) || !operand(args, i + 1, &next);
    if (ends && there)
      bson_append_iter(out, key, -1, &value);
    bson_destroy(&v);
    if (ends)
      return;
  }
}

OPERATOR(let) {
  bson_t vars = BSON_INITIALIZER;
  bson_iter_t it, var;
  if (s->vars)
    bson_concat(&vars, s->vars);
  bool any = named(args, "vars", &it) && bson_iter_recurse(&it, &var);
  while (any && bson_iter_next(&var))
    msg_mongo_evaluate(s, &var, bson_iter_key(&var), &vars);
  msg_mongo_scope inner = *s;
  inner.vars = &vars;
  if (named(args, "in", &it))
    msg_mongo_evaluate(&inner, &it, key, out);
  bson_destroy(&vars);
}

/* Of an array; each element is $$this. */
OPERATOR(filter) {
  bson_t input = BSON_INITIALIZER, kept;
  bson_iter_t it, cond_, e;
  char buffer[16];
  const char *k;
  uint32_t n = 0;
  if (named(args, "input", &it))
    msg_mongo_evaluate(s, &it, "v", &input);
  bool any = bson_iter_init_find(&it, &input, "v") && BSON_ITER_HOLDS_ARRAY(&it) &&
             bson_iter_recurse(&it, &e) && named(args, "cond", &cond_);
  if (any)
    BSON_APPEND_ARRAY_BEGIN(out, key, &kept);
  else
    BSON_APPEND_NULL(out, key);
  while (any && bson_iter_next(&e)) {
    bson_t vars = BSON_INITIALIZER;
    bson_append_iter(&vars, "this", -1, &e);
    msg_mongo_scope inner = *s;
    inner.vars = &vars;
    if (msg_mongo_is_true(&inner, &cond_)) {
      bson_uint32_to_string(n++, &k, buffer, sizeof buffer);
      bson_append_iter(&kept, k, -1, &e);
    }
    bson_destroy(&vars);
  }
  if (any)
    bson_append_array_end(out, &kept);
  bson_destroy(&input);
}

static bool operate(const msg_mongo_scope *s, const char *name, const bson_iter_t *args,
                    const char *key, bson_t *out) {
  static const struct {
    const char *name;
    void (*run)(const msg_mongo_scope *, const bson_iter_t *, const char *, bson_t *);
  } all[] = {{"$literal", literal}, {"$or", or_},    {"$and", and_},
             {"$not", not_},        {"$cond", cond}, {"$switch", switch_},
             {"$ifNull", if_null},  {"$let", let},   {"$filter", filter}};
  for (size_t i = 0; i < sizeof all / sizeof all[0]; i++)
    if (strcmp(all[i].name, name) == 0) {
      all[i].run(s, args, key, out);
      return true;
    }
  return false;
}

/* One that needs all its operands. */
static void operate_on_all(const msg_mongo_scope *s, const char *name, const bson_iter_t *args,
                           const char *key, bson_t *out) {
  bson_t values = BSON_INITIALIZER;
  bson_iter_t it;
  char number[16];
  int n = 0;
  for (; operand(args, n, &it); n++) {
    snprintf(number, sizeof number, "%d", n);
    msg_mongo_evaluate(s, &it, number, &values);
  }
  if (!msg_mongo_operate(name, &values, n, key, out))
    msg_mongo_unknown(s, name);
  bson_destroy(&values);
}

/* ---- what an expression is ---- */

/* "$field.path", "$$variable.path" or a text. */
static void text(const msg_mongo_scope *s, const bson_iter_t *expr, const char *key, bson_t *out) {
  const char *t = bson_iter_utf8(expr, NULL);
  bson_iter_t it;
  if (t[0] != '$') {
    bson_append_iter(out, key, -1, expr);
  } else if (strcmp(t, "$$NOW") == 0) {
    BSON_APPEND_DATE_TIME(out, key, s->now_ms);
  } else if (strcmp(t, "$$REMOVE") != 0) {
    bool var = t[1] == '$';
    const bson_t *in = var ? s->vars : s->doc;
    if (in && msg_mongo_path_get(in, t + 1 + var, &it))
      bson_append_iter(out, key, -1, &it);
  }
}

static void array(const msg_mongo_scope *s, const bson_iter_t *expr, const char *key, bson_t *out) {
  bson_t all;
  bson_iter_t e;
  BSON_APPEND_ARRAY_BEGIN(out, key, &all);
  bson_iter_recurse(expr, &e);
  while (bson_iter_next(&e)) {
    uint32_t before = bson_count_keys(&all);
    msg_mongo_evaluate(s, &e, bson_iter_key(&e), &all);
    if (bson_count_keys(&all) == before)
      BSON_APPEND_NULL(&all, bson_iter_key(&e));
  }
  bson_append_array_end(out, &all);
}

static void document(const msg_mongo_scope *s, const bson_iter_t *expr, const char *key,
                     bson_t *out) {
  bson_t all;
  bson_iter_t field;
  bson_iter_recurse(expr, &field);
  bool any = bson_iter_next(&field);
  const char *name = any ? bson_iter_key(&field) : "";
  if (name[0] == '$') {
    if (!operate(s, name, &field, key, out))
      operate_on_all(s, name, &field, key, out);
    return;
  }
  BSON_APPEND_DOCUMENT_BEGIN(out, key, &all);
  for (; any; any = bson_iter_next(&field))
    msg_mongo_evaluate(s, &field, bson_iter_key(&field), &all);
  bson_append_document_end(out, &all);
}

void msg_mongo_evaluate(const msg_mongo_scope *s, const bson_iter_t *expr, const char *key,
                        bson_t *out) {
  switch (bson_iter_type(expr)) {
  case BSON_TYPE_UTF8: text(s, expr, key, out); break;
  case BSON_TYPE_ARRAY: array(s, expr, key, out); break;
  case BSON_TYPE_DOCUMENT: document(s, expr, key, out); break;
  default: bson_append_iter(out, key, -1, expr); break;
  }
}
