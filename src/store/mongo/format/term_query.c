#include "store/mongo/format/term_query.h"

#include <string.h>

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

/* PoppyDB orders text as UTF-16, which differs from UTF-8 only at characters from U+E000 on. */
static bool has_same_order(const msg_term *t) {
  const bool is_range = t->op != MSG_TERM_IN && t->op != MSG_TERM_NE;
  return !is_range || t->n == 0 || t->values->type != MSG_TEXT ||
         !strpbrk(t->values->p, "\xEE\xEF\xF0\xF1\xF2\xF3\xF4");
}

static bson_t *compare_text(const msg_term *t, const char *path) {
  static const char *const OPERATORS[] = {"$in", "$ne", "$lt", "$lte", "$gt", "$gte"};
  if (t->op != MSG_TERM_IN)
    return MSG_BSON({Name(path): {Name(OPERATORS[t->op]): Text(t->values->p)}});
  char **texts = bson_malloc(t->n * sizeof *texts);
  for (size_t i = 0; i < t->n; i++)
    texts[i] = t->values[i].p;
  bson_t *query = MSG_BSON({Name(path): {"$in": Texts(texts, t->n)}});
  bson_free(texts);
  return query;
}

static bson_t *exclude(const msg_term *t, const char *path, int64_t from, int64_t to) {
  const bool has_from = from > INT64_MIN || to == INT64_MAX, has_to = to < INT64_MAX;
  if (SOURCES[t->field].is_date)
    return MSG_BSON({Name(path): {"$not": {If(has_from) "$gte": Date(from),
                                           If(has_to) "$lte": Date(to)}}});
  return MSG_BSON({Name(path): {"$not": {If(has_from) "$gte": Long(from),
                                         If(has_to) "$lte": Long(to)}}});
}

/* Other clients write fractions, and dates for numbers. The query therefore excludes the integers
 * that fail, instead of asking for those that pass. An index serves both forms. */
static bson_t *compare_number(const msg_term *t, const char *path) {
  const msg_value *v = t->values;
  int64_t least = v[0].i, greatest = v[t->n - 1].i;
  if (t->op == MSG_TERM_NE || t->op == MSG_TERM_LT || t->op == MSG_TERM_GT)
    return exclude(t, path, t->op == MSG_TERM_GT ? INT64_MIN : least,
                   t->op == MSG_TERM_LT ? INT64_MAX : least);
  msg_auto_bson *all = bson_new();
  if (t->op != MSG_TERM_LE && least > INT64_MIN)
    MSG_BSON_APPEND(all, [Take(exclude(t, path, INT64_MIN, least - 1))]);
  if (t->op != MSG_TERM_GE && greatest < INT64_MAX)
    MSG_BSON_APPEND(all, [Take(exclude(t, path, greatest + 1, INT64_MAX))]);
  for (size_t i = 1, n = bson_count_keys(all); i < t->n && n < GAPS_MAX; i++) {
    if (v[i - 1].i < v[i].i && v[i - 1].i + 1 < v[i].i) {
      MSG_BSON_APPEND(all, [Take(exclude(t, path, v[i - 1].i + 1, v[i].i - 1))]);
      n++;
    }
  }
  return bson_empty(all) ? NULL : MSG_BSON({"$and": [...Doc(all)]});
}

/* Matches the documents that have a value at `path` which may meet the term. */
static bson_t *compare(const msg_term *t, const char *path) {
  bson_t *query = t->n == 0                     ? NULL
                  : t->values->type == MSG_TEXT ? compare_text(t, path)
                                                : compare_number(t, path);
  return msg_mongo_join("$and", query, MSG_BSON({Name(path): {"$ne": null}}));
}

/* Matches the documents that show the default. A text of another type counts as missing. */
static bson_t *lacks(const msg_term *t, const char *path) {
  return MSG_TERM_TEXTS >> t->field & 1 ? MSG_BSON({Name(path): {"$not": {"$gte": ""}}})
                                        : MSG_BSON({Name(path): null});
}

static bson_t *compare_exclusive(const msg_term *t) {
  if (!msg_term_admits(t, msg_value_int(0)))
    return MSG_BSON({"exclusive": {"$ne": false}});
  return msg_term_admits(t, msg_value_int(1)) ? NULL : MSG_BSON({"exclusive": {"$ne": true}});
}

bson_t *msg_mongo_term_query(const msg_term *t, bool may_wait) {
  const struct source *source = &SOURCES[t->field];
  if (t->field == MSG_FIELD_EXCLUSIVE)
    return compare_exclusive(t);
  if (t->op == MSG_TERM_IS_NULL) /* A document keeps the fields of a claim that has ended. */
    return source->is_date || t->field == MSG_FIELD_OWNER ? NULL : lacks(t, source->path);
  if (!fits_a_command(t) || !has_same_order(t))
    return NULL;
  bson_t *query = compare(t, source->path);
  if (msg_term_admits(t, source->missing))
    query = msg_mongo_join("$or", query, lacks(t, source->path));
  if (t->field == MSG_FIELD_DELETE_AT) /* Without that field, the ttl ends the lifetime. */
    query = msg_mongo_join("$or", query, MSG_BSON({"delete_at": null, "ttl": {"$ne": 0}}));
  if (!source->override || (t->field == MSG_FIELD_DELIVER_AT && !may_wait))
    return query;
  return msg_mongo_join("$or", compare(t, source->override),
                        msg_mongo_join("$and", lacks(t, source->override), query));
}
