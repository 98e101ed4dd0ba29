#include "store/mongo/format/term_query.h"

#include "store/mongo/format/query.h"

/* These limits keep a query with every term within the size of a command. */
enum { TEXT_BYTES_MAX = 256 * 1024, GAPS_MAX = 100 };

/* A field is read from `override` if the document has that, and otherwise from `path`. A document
 * that has neither shows the value `missing`. */
static const struct source {
  const char *path, *override;
  msg_value missing;
  bool is_date;
} SOURCES[MSG_FIELD_COUNT] = {
    [MSG_FIELD_TOPIC] = {.path = "name",
                         .override = "topic",
                         .missing = {.type = MSG_TEXT, .p = (char *)""}},
    [MSG_FIELD_SENDER] = {.path = "sender", .missing = {.type = MSG_TEXT, .p = (char *)""}},
    [MSG_FIELD_OWNER] = {.path = "sq.owner"},
    [MSG_FIELD_KEY] = {.path = "sq.key"},
    [MSG_FIELD_GROUP] = {.path = "sq.group"},
    [MSG_FIELD_REASON] = {.path = "sq.reason"},
    [MSG_FIELD_PRIORITY] = {.path = "priority",
                            .missing = {.type = MSG_INT, .i = MSG_PRIORITY_DEFAULT}},
    [MSG_FIELD_ATTEMPTS] = {.path = "sq.attempts", .missing.type = MSG_INT},
    [MSG_FIELD_TIMESTAMP] = {.path = "timestamp", .override = "sq.sent", .missing.type = MSG_INT},
    [MSG_FIELD_DELIVER_AT] = {.path = "timestamp",
                              .override = "sq.deliver_at",
                              .missing.type = MSG_INT},
    [MSG_FIELD_DELETE_AT] = {.path = "delete_at", .override = "sq.life", .is_date = true},
    [MSG_FIELD_SINCE] = {.path = "sq.since", .is_date = true},
    [MSG_FIELD_UNTIL] = {.path = "sq.until", .is_date = true},
};

static bool fits_a_command(const msg_term *t) {
  size_t bytes = 0;
  for (size_t i = 0; i < t->n && t->values[i].type == MSG_TEXT; i++) {
    bytes += t->values[i].n + 12;
    if (bytes > TEXT_BYTES_MAX || !msg_utf8_valid(t->values[i].p, t->values[i].n))
      return false;
  }
  return true;
}

static bson_t *compare_text(const msg_term *t, const char *path) {
  static const char *const OPERATORS[] = {"$in", "$ne", "$lt", "$lte", "$gt", "$gte"};
  if (t->op != MSG_TERM_IN)
    return BCON_NEW(path, "{", OPERATORS[t->op], BCON_UTF8(t->values->p), "}");
  bson_t *query = bson_new();
  char **texts = bson_malloc(t->n * sizeof *texts);
  for (size_t i = 0; i < t->n; i++)
    texts[i] = t->values[i].p;
  msg_mongo_append_texts(query, path, "$in", texts, t->n, false);
  bson_free(texts);
  return query;
}

static bson_t *exclude(const msg_term *t, const char *path, int64_t from, int64_t to) {
  bool (*append)(bson_t *, const char *, int, int64_t) =
      SOURCES[t->field].is_date ? bson_append_date_time : bson_append_int64;
  bson_t gap = BSON_INITIALIZER;
  if (from > INT64_MIN || to == INT64_MAX)
    append(&gap, "$gte", -1, from);
  if (to < INT64_MAX)
    append(&gap, "$lte", -1, to);
  bson_t *query = BCON_NEW(path, "{", "$not", BCON_DOCUMENT(&gap), "}");
  bson_destroy(&gap);
  return query;
}

/* Other clients write fractions, and dates for numbers. The query therefore excludes the integers
 * that fail, instead of asking for those that pass. An index serves both forms. */
static bson_t *compare_number(const msg_term *t, const char *path) {
  const msg_value *v = t->values;
  int64_t least = v[0].i, greatest = v[t->n - 1].i;
  if (t->op == MSG_TERM_NE || t->op == MSG_TERM_LT || t->op == MSG_TERM_GT)
    return exclude(t, path, t->op == MSG_TERM_GT ? INT64_MIN : least,
                   t->op == MSG_TERM_LT ? INT64_MAX : least);
  bson_t all = BSON_INITIALIZER;
  uint32_t n = 0;
  if (t->op != MSG_TERM_LE && least > INT64_MIN)
    msg_mongo_append_item(&all, &n, exclude(t, path, INT64_MIN, least - 1));
  if (t->op != MSG_TERM_GE && greatest < INT64_MAX)
    msg_mongo_append_item(&all, &n, exclude(t, path, greatest + 1, INT64_MAX));
  for (size_t i = 1; i < t->n && n < GAPS_MAX; i++)
    if (v[i - 1].i < v[i].i && v[i - 1].i + 1 < v[i].i)
      msg_mongo_append_item(&all, &n, exclude(t, path, v[i - 1].i + 1, v[i].i - 1));
  bson_t *query = n ? BCON_NEW("$and", BCON_ARRAY(&all)) : NULL;
  bson_destroy(&all);
  return query;
}

/* Matches the documents that have a value at `path` which may meet the term. */
static bson_t *compare(const msg_term *t, const char *path) {
  bson_t *query = t->n == 0                     ? NULL
                  : t->values->type == MSG_TEXT ? compare_text(t, path)
                                                : compare_number(t, path);
  return msg_mongo_join("$and", query, BCON_NEW(path, "{", "$ne", BCON_NULL, "}"));
}

/* Matches the documents that show the default. A text of another type counts as missing. */
static bson_t *lacks(const msg_term *t, const char *path) {
  return MSG_TERM_TEXTS >> t->field & 1 ? BCON_NEW(path, "{", "$not", "{", "$gte", "", "}", "}")
                                        : BCON_NEW(path, BCON_NULL);
}

static bson_t *compare_exclusive(const msg_term *t) {
  if (!msg_term_admits(t, msg_value_int(0)))
    return BCON_NEW("exclusive", "{", "$ne", BCON_BOOL(false), "}");
  return msg_term_admits(t, msg_value_int(1))
             ? NULL
             : BCON_NEW("exclusive", "{", "$ne", BCON_BOOL(true), "}");
}

bson_t *msg_mongo_term_query(const msg_term *t, bool may_wait) {
  const struct source *source = &SOURCES[t->field];
  if (t->field == MSG_FIELD_EXCLUSIVE)
    return compare_exclusive(t);
  if (t->op == MSG_TERM_IS_NULL) /* A document keeps the fields of a claim that has ended. */
    return source->is_date || t->field == MSG_FIELD_OWNER ? NULL : lacks(t, source->path);
  if (!fits_a_command(t))
    return NULL;
  bson_t *query = compare(t, source->path);
  if (msg_term_admits(t, source->missing))
    query = msg_mongo_join("$or", query, lacks(t, source->path));
  if (t->field == MSG_FIELD_DELETE_AT) /* Without that field, the ttl ends the lifetime. */
    query = msg_mongo_join("$or", query,
                           BCON_NEW("delete_at", BCON_NULL, "ttl", "{", "$ne", BCON_INT32(0), "}"));
  if (!source->override || (t->field == MSG_FIELD_DELIVER_AT && !may_wait))
    return query;
  return msg_mongo_join("$or", compare(t, source->override),
                        msg_mongo_join("$and", lacks(t, source->override), query));
}
