#include "store/mongo/eval/plain_match.h"

#include <ctype.h>
#include <stdio.h>

#include "store/mongo/eval/plain_order.h"

/* ---- the values at a path ---- */

/* Is it this value? NULL: missing. */
typedef bool (*test_fn)(const bson_iter_t *value, const bson_iter_t *wanted);

/* A value, and each of an array's. */
static bool test_value(const bson_iter_t *value, test_fn test, const bson_iter_t *wanted) {
  bson_iter_t e;
  if (test(value, wanted))
    return true;
  bool any = BSON_ITER_HOLDS_ARRAY(value) && bson_iter_recurse(value, &e);
  while (any && bson_iter_next(&e))
    if (test(&e, wanted))
      return true;
  return false;
}

/* Behind `fields`, also in the documents of arrays. */
static bool test_path(const bson_iter_t *fields, const char *path, test_fn test,
                      const bson_iter_t *wanted) {
  const char *dot = strchr(path, '.');
  int n = dot ? (int)(dot - path) : (int)strlen(path);
  bson_iter_t it = *fields, in;
  if (!bson_iter_find_w_len(&it, path, n))
    return test(NULL, wanted);
  if (!dot)
    return test_value(&it, test, wanted);
  if (BSON_ITER_HOLDS_DOCUMENT(&it) && bson_iter_recurse(&it, &in))
    return test_path(&in, dot + 1, test, wanted);
  if (!BSON_ITER_HOLDS_ARRAY(&it) || !bson_iter_recurse(&it, &in))
    return test(NULL, wanted);
  if (isdigit((unsigned char)dot[1]))
    return test_path(&in, dot + 1, test, wanted);
  bool found = false;
  bson_iter_t doc;
  while (!found && bson_iter_next(&in))
    found = BSON_ITER_HOLDS_DOCUMENT(&in) && bson_iter_recurse(&in, &doc) &&
            test_path(&doc, dot + 1, test, wanted);
  return found;
}

/* ---- tests ---- */

static bool is_equal(const bson_iter_t *value, const bson_iter_t *wanted) {
  return msg_mongo_order(value, wanted) == 0 || (!value && BSON_ITER_HOLDS_NULL(wanted));
}

static bool is_there(const bson_iter_t *value, const bson_iter_t *wanted) {
  (void)wanted;
  return value != NULL;
}

/* Only what is of one kind is less or greater. */
static bool is_comparable(const bson_iter_t *value, const bson_iter_t *wanted) {
  return value && msg_mongo_rank(value) == msg_mongo_rank(wanted);
}

static bool is_greater(const bson_iter_t *value, const bson_iter_t *wanted) {
  return is_comparable(value, wanted) && msg_mongo_order(value, wanted) > 0;
}

static bool is_less(const bson_iter_t *value, const bson_iter_t *wanted) {
  return is_comparable(value, wanted) && msg_mongo_order(value, wanted) < 0;
}

static bool is_at_least(const bson_iter_t *value, const bson_iter_t *wanted) {
  return is_equal(value, wanted) || is_greater(value, wanted);
}

static bool is_at_most(const bson_iter_t *value, const bson_iter_t *wanted) {
  return is_equal(value, wanted) || is_less(value, wanted);
}

/* ---- conditions on a path ---- */

static bool test_doc(const msg_mongo_scope *s, const char *path, test_fn test,
                     const bson_iter_t *wanted) {
  bson_iter_t fields;
  return bson_iter_init(&fields, s->doc) && test_path(&fields, path, test, wanted);
}

/* Equal to one, or to every one, of a list. */
static bool meets_list(const msg_mongo_scope *s, const char *path, const bson_iter_t *list,
                       bool every) {
  bson_iter_t e;
  bson_iter_recurse(list, &e);
  while (bson_iter_next(&e))
    if (test_doc(s, path, is_equal, &e) != every)
      return !every;
  return every;
}

static bool meets_all(const msg_mongo_scope *s, const char *path, const bson_iter_t *condition);

static bool meets(const msg_mongo_scope *s, const char *path, const bson_iter_t *op) {
  static const struct {
    const char *name;
    test_fn test;
  } tests[] = {{"$eq", is_equal},
               {"$gt", is_greater},
               {"$gte", is_at_least},
               {"$lt", is_less},
               {"$lte", is_at_most}};
  const char *name = bson_iter_key(op);
  for (size_t i = 0; i < sizeof tests / sizeof tests[0]; i++)
    if (strcmp(tests[i].name, name) == 0)
      return test_doc(s, path, tests[i].test, op);
  if (strcmp(name, "$ne") == 0)
    return !test_doc(s, path, is_equal, op);
  if (strcmp(name, "$exists") == 0)
    return test_doc(s, path, is_there, op) == bson_iter_as_bool(op);
  if (strcmp(name, "$in") == 0)
    return meets_list(s, path, op, false);
  if (strcmp(name, "$nin") == 0)
    return !meets_list(s, path, op, false);
  if (strcmp(name, "$all") == 0)
    return meets_list(s, path, op, true);
  if (strcmp(name, "$not") == 0)
    return !meets_all(s, path, op);
  msg_mongo_unknown(s, name);
  return false;
}

/* {$op: ..., ...} or a value. */
static bool meets_all(const msg_mongo_scope *s, const char *path, const bson_iter_t *condition) {
  bson_iter_t op;
  bool ops = BSON_ITER_HOLDS_DOCUMENT(condition) && bson_iter_recurse(condition, &op) &&
             bson_iter_next(&op) && bson_iter_key(&op)[0] == '$';
  if (!ops)
    return test_doc(s, path, is_equal, condition);
  do
    if (!meets(s, path, &op))
      return false;
  while (bson_iter_next(&op));
  return true;
}

/* ---- filters ---- */

static bool as_filter(const bson_iter_t *it, bson_t *out) {
  uint32_t len;
  const uint8_t *data;
  if (!BSON_ITER_HOLDS_DOCUMENT(it))
    return false;
  bson_iter_document(it, &len, &data);
  return bson_init_static(out, data, len);
}

/* Does one of the filters match? */
static bool match_any(const msg_mongo_scope *s, const bson_iter_t *list, bool wanted) {
  bson_iter_t e;
  bson_t filter;
  bson_iter_recurse(list, &e);
  while (bson_iter_next(&e))
    if (as_filter(&e, &filter) && msg_mongo_match(s, &filter) == wanted)
      return true;
  return false;
}

bool msg_mongo_match(const msg_mongo_scope *s, const bson_t *filter) {
  bson_iter_t it;
  bson_iter_init(&it, filter);
  while (bson_iter_next(&it)) {
    const char *key = bson_iter_key(&it);
    bool is = strcmp(key, "$and") == 0    ? !match_any(s, &it, false)
              : strcmp(key, "$or") == 0   ? match_any(s, &it, true)
              : strcmp(key, "$nor") == 0  ? !match_any(s, &it, true)
              : strcmp(key, "$expr") == 0 ? msg_mongo_is_true(s, &it)
                                          : meets_all(s, key, &it);
    if (!is)
      return false;
  }
  return true;
}

/* ---- for a server that cannot compute ---- */

/* PoppyDB compares the elements of arrays alone: also with an array, of which [] has none. */
static bool has_array(const bson_iter_t *condition, bool *just_empty) {
  bson_iter_t it, e;
  bool any = BSON_ITER_HOLDS_DOCUMENT(condition) && bson_iter_recurse(condition, &it) &&
             bson_iter_find(&it, "$in") && bson_iter_recurse(&it, &e);
  int arrays = 0, others = 0;
  while (any && bson_iter_next(&e)) {
    arrays += BSON_ITER_HOLDS_ARRAY(&e);
    others += !BSON_ITER_HOLDS_ARRAY(&e) && !BSON_ITER_HOLDS_NULL(&e);
  }
  bson_iter_t in;
  *just_empty = arrays == 1 && others == 0 && bson_iter_recurse(&it, &e) && bson_iter_next(&e) &&
                BSON_ITER_HOLDS_NULL(&e) && bson_iter_next(&e) && bson_iter_recurse(&e, &in) &&
                !bson_iter_next(&in);
  return arrays > 0;
}

/* Is it for us to look at? */
static bool is_ours(const bson_iter_t *it) {
  const char *key = bson_iter_key(it);
  bool just_empty;
  if (key[0] != '$')
    return has_array(it, &just_empty) && !just_empty;
  bson_iter_t e;
  bson_t filter;
  bool any = BSON_ITER_HOLDS_ARRAY(it) && bson_iter_recurse(it, &e);
  while (any && bson_iter_next(&e))
    if (as_filter(&e, &filter) && msg_mongo_computes(&filter))
      return true;
  return strcmp(key, "$expr") == 0;
}

bool msg_mongo_computes(const bson_t *filter) {
  bson_iter_t it;
  bson_iter_init(&it, filter);
  while (bson_iter_next(&it))
    if (is_ours(&it))
      return true;
  return false;
}

/* {$in: [null, []]}, where nothing else than arrays is. */
static void append_empty(const char *key, bson_t *out) {
  char *first = bson_strdup_printf("%s.0", key);
  BCON_APPEND(out, first, "{", "$exists", BCON_BOOL(false), "}");
  bson_free(first);
}

static void weaken_list(const bson_iter_t *list, bson_t *out) {
  bson_iter_t e;
  bson_t all, filter, weak;
  BSON_APPEND_ARRAY_BEGIN(out, bson_iter_key(list), &all);
  bson_iter_recurse(list, &e);
  while (bson_iter_next(&e)) {
    BSON_APPEND_DOCUMENT_BEGIN(&all, bson_iter_key(&e), &weak);
    if (as_filter(&e, &filter))
      msg_mongo_weaken(&filter, &weak);
    bson_append_document_end(&all, &weak);
  }
  bson_append_array_end(out, &all);
}

/* Nothing less than what matched may not match. */
static bool is_left_out(const bson_iter_t *it) {
  const char *key = bson_iter_key(it);
  return is_ours(it) && (key[0] != '$' || strcmp(key, "$expr") == 0 || strcmp(key, "$nor") == 0);
}

/* PoppyDB looks at nothing behind the first of $and, $or and $nor: they are the last, as one. */
void msg_mongo_weaken(const bson_t *filter, bson_t *out) {
  bson_t lists, one;
  bson_iter_t it;
  char key[16];
  int n = 0;
  bool just_empty;
  bson_iter_init(&it, filter);
  while (bson_iter_next(&it)) {
    bool left_out = is_left_out(&it);
    n += !left_out && bson_iter_key(&it)[0] == '$';
    if (left_out || bson_iter_key(&it)[0] == '$')
      continue;
    if (has_array(&it, &just_empty))
      append_empty(bson_iter_key(&it), out);
    else
      bson_append_iter(out, NULL, 0, &it);
  }
  if (n == 0)
    return;
  BSON_APPEND_ARRAY_BEGIN(out, "$and", &lists);
  bson_iter_init(&it, filter);
  for (int i = 0; bson_iter_next(&it);) {
    if (is_left_out(&it) || bson_iter_key(&it)[0] != '$')
      continue;
    snprintf(key, sizeof key, "%d", i++);
    BSON_APPEND_DOCUMENT_BEGIN(&lists, key, &one);
    weaken_list(&it, &one);
    bson_append_document_end(&lists, &one);
  }
  bson_append_array_end(out, &lists);
}
