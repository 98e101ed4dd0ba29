/* plain_operators.c - those operators of expressions that need all their operands. */
#include <stdio.h>

#include "store/mongo/eval/plain_evaluate.h"
#include "store/mongo/eval/plain_order.h"
#include "store/mongo/eval/plain_path.h"

typedef struct operands {
  const char *name; /* of the operator */
  const bson_t *at;
  int n;
} operands;

#define OPERATOR(fn) static void fn(const operands *o, const char *key, bson_t *out)

/* NULL: missing. */
static const bson_iter_t *operand(const operands *o, int i, bson_iter_t *it) {
  char key[16];
  snprintf(key, sizeof key, "%d", i);
  return bson_iter_init_find(it, o->at, key) ? it : NULL;
}

static bool is_null(const bson_iter_t *it) {
  return msg_mongo_rank(it) <= 1;
}

/* Behind which its elements begin; without any if it is no array. */
static bool elements(const bson_iter_t *array, bson_iter_t *out) {
  return array && BSON_ITER_HOLDS_ARRAY(array) && bson_iter_recurse(array, out);
}

static bool holds(const bson_iter_t *array, const bson_iter_t *wanted) {
  bson_iter_t e;
  bool any = elements(array, &e);
  while (any && bson_iter_next(&e))
    if (msg_mongo_order(&e, wanted) == 0)
      return true;
  return false;
}

static void append_next(bson_t *array, uint32_t *n, const bson_iter_t *it) {
  char buffer[16];
  const char *key;
  bson_uint32_to_string((*n)++, &key, buffer, sizeof buffer);
  bson_append_iter(array, key, -1, it);
}

OPERATOR(compare) {
  bson_iter_t a, b;
  int c = msg_mongo_order(operand(o, 0, &a), operand(o, 1, &b));
  bool is = strcmp(o->name, "$eq") == 0    ? c == 0
            : strcmp(o->name, "$ne") == 0  ? c != 0
            : strcmp(o->name, "$gt") == 0  ? c > 0
            : strcmp(o->name, "$gte") == 0 ? c >= 0
            : strcmp(o->name, "$lt") == 0  ? c < 0
                                           : c <= 0;
  BSON_APPEND_BOOL(out, key, is);
}

/* ---- numbers and dates ---- */

struct total {
  int64_t whole;
  double real;
  int dates;
  bool wide, broken;
};

static void add(struct total *t, const bson_iter_t *it, int sign) {
  bool date = BSON_ITER_HOLDS_DATE_TIME(it);
  int64_t n = date ? bson_iter_date_time(it) : bson_iter_as_int64(it);
  t->whole += sign * n;
  t->real += sign * (date ? (double)n : bson_iter_as_double(it));
  t->dates += date ? sign : 0;
  t->wide = t->wide || date || BSON_ITER_HOLDS_INT64(it);
  t->broken = t->broken || BSON_ITER_HOLDS_DOUBLE(it);
}

/* A date and milliseconds make a date, two dates their distance. */
OPERATOR(sum) {
  struct total t = {0};
  bson_iter_t it;
  for (int i = 0; i < o->n; i++) {
    if (is_null(operand(o, i, &it))) {
      BSON_APPEND_NULL(out, key);
      return;
    }
    add(&t, &it, i && strcmp(o->name, "$subtract") == 0 ? -1 : 1);
  }
  if (t.dates > 0)
    BSON_APPEND_DATE_TIME(out, key, t.broken ? (int64_t)t.real : t.whole);
  else if (t.broken)
    BSON_APPEND_DOUBLE(out, key, t.real);
  else if (t.wide || t.whole > INT32_MAX || t.whole < INT32_MIN)
    BSON_APPEND_INT64(out, key, t.whole);
  else
    BSON_APPEND_INT32(out, key, (int32_t)t.whole);
}

/* Of those that are not null. */
OPERATOR(extreme) {
  int wanted = strcmp(o->name, "$max") == 0 ? 1 : -1;
  bson_iter_t it, best;
  bool any = false;
  for (int i = 0; i < o->n; i++)
    if (!is_null(operand(o, i, &it)) && (!any || msg_mongo_order(&it, &best) == wanted)) {
      best = it;
      any = true;
    }
  if (any)
    bson_append_iter(out, key, -1, &best);
  else
    BSON_APPEND_NULL(out, key);
}

OPERATOR(convert) {
  bson_iter_t it;
  if (is_null(operand(o, 0, &it))) {
    BSON_APPEND_NULL(out, key);
    return;
  }
  int64_t n = BSON_ITER_HOLDS_DATE_TIME(&it) ? bson_iter_date_time(&it) : bson_iter_as_int64(&it);
  if (strcmp(o->name, "$toDate") == 0)
    BSON_APPEND_DATE_TIME(out, key, n);
  else
    BSON_APPEND_INT64(out, key, n);
}

OPERATOR(type) {
  static const struct {
    bson_type_t type;
    const char *name;
  } names[] = {
      {BSON_TYPE_NULL, "null"},       {BSON_TYPE_DOUBLE, "double"}, {BSON_TYPE_UTF8, "string"},
      {BSON_TYPE_DOCUMENT, "object"}, {BSON_TYPE_ARRAY, "array"},   {BSON_TYPE_BINARY, "binData"},
      {BSON_TYPE_OID, "objectId"},    {BSON_TYPE_BOOL, "bool"},     {BSON_TYPE_DATE_TIME, "date"},
      {BSON_TYPE_INT32, "int"},       {BSON_TYPE_INT64, "long"}};
  bson_iter_t it;
  const char *name = operand(o, 0, &it) ? "other" : "missing";
  for (size_t i = 0; name[0] == 'o' && i < sizeof names / sizeof names[0]; i++)
    if (names[i].type == bson_iter_type(&it)) {
      name = names[i].name;
      break;
    }
  BSON_APPEND_UTF8(out, key, name);
}

/* ---- arrays and documents ---- */

OPERATOR(is_array) {
  bson_iter_t it, e;
  BSON_APPEND_BOOL(out, key, elements(operand(o, 0, &it), &e));
}

OPERATOR(size) {
  bson_iter_t it, e;
  int32_t n = 0;
  bool any = elements(operand(o, 0, &it), &e);
  while (any && bson_iter_next(&e))
    n++;
  BSON_APPEND_INT32(out, key, n);
}

OPERATOR(in) {
  bson_iter_t it, array;
  BSON_APPEND_BOOL(out, key, holds(operand(o, 1, &array), operand(o, 0, &it)));
}

/* What the first has and the second has not. */
static void subtract(const operands *o, bson_t *out, uint32_t *n) {
  bson_iter_t a, b, e;
  bool any = elements(operand(o, 0, &a), &e);
  const bson_iter_t *others = operand(o, 1, &b);
  while (any && bson_iter_next(&e))
    if (!holds(others, &e))
      append_next(out, n, &e);
}

OPERATOR(sets) {
  bson_t rest = BSON_INITIALIZER;
  uint32_t n = 0;
  subtract(o, &rest, &n);
  if (strcmp(o->name, "$setIsSubset") == 0)
    BSON_APPEND_BOOL(out, key, n == 0);
  else
    BSON_APPEND_ARRAY(out, key, &rest);
  bson_destroy(&rest);
}

OPERATOR(concat) {
  bson_t all;
  bson_iter_t it, e;
  uint32_t n = 0;
  BSON_APPEND_ARRAY_BEGIN(out, key, &all);
  for (int i = 0; i < o->n; i++)
    for (bool any = elements(operand(o, i, &it), &e); any && bson_iter_next(&e);)
      append_next(&all, &n, &e);
  bson_append_array_end(out, &all);
}

OPERATOR(concat_texts) {
  char *all = bson_strdup("");
  bson_iter_t it;
  for (int i = 0; all && i < o->n; i++) {
    char *start = all;
    const bool is_text = operand(o, i, &it) && BSON_ITER_HOLDS_UTF8(&it);
    all = is_text ? bson_strdup_printf("%s%s", start, bson_iter_utf8(&it, NULL)) : NULL;
    bson_free(start);
  }
  if (all)
    BSON_APPEND_UTF8(out, key, all);
  else
    BSON_APPEND_NULL(out, key);
  bson_free(all);
}

/* Later fields take the places of earlier ones. */
OPERATOR(merge) {
  bson_t all = BSON_INITIALIZER;
  bson_iter_t it, field;
  for (int i = 0; i < o->n; i++) {
    bool any =
        operand(o, i, &it) && BSON_ITER_HOLDS_DOCUMENT(&it) && bson_iter_recurse(&it, &field);
    while (any && bson_iter_next(&field))
      msg_mongo_path_set(&all, bson_iter_key(&field), &field);
  }
  BSON_APPEND_DOCUMENT(out, key, &all);
  bson_destroy(&all);
}

bool msg_mongo_operate(const char *name, const bson_t *args, int n, const char *key, bson_t *out) {
  static const struct {
    const char *name;
    void (*run)(const operands *o, const char *key, bson_t *out);
  } all[] = {{"$eq", compare},
             {"$ne", compare},
             {"$gt", compare},
             {"$gte", compare},
             {"$lt", compare},
             {"$lte", compare},
             {"$add", sum},
             {"$subtract", sum},
             {"$max", extreme},
             {"$min", extreme},
             {"$toLong", convert},
             {"$toDate", convert},
             {"$type", type},
             {"$isArray", is_array},
             {"$size", size},
             {"$in", in},
             {"$setIsSubset", sets},
             {"$setDifference", sets},
             {"$concat", concat_texts},
             {"$concatArrays", concat},
             {"$mergeObjects", merge}};
  operands o = {name, args, n};
  for (size_t i = 0; i < sizeof all / sizeof all[0]; i++)
    if (strcmp(all[i].name, name) == 0) {
      all[i].run(&o, key, out);
      return true;
    }
  return false;
}
