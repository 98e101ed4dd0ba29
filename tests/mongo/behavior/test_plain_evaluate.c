/* What is computed here for a server that cannot: equal to what MongoDB makes of the same
 * documents. */
#include "store/mongo/eval/plain_evaluate.h"

#include <stdio.h>
#include <time.h>
#include <unistd.h>

#include "store/mongo/eval/plain_match.h"
#include "store/mongo/eval/plain_order.h"
#include "store/mongo/eval/plain_stages.h"
#include "store/mongo/format/change.h"
#include "support/cmocka_compat.h"
#include "support/mongod.h"

enum { DOCUMENTS = 400 };

static mongoc_client_t *client;
static mongoc_collection_t *collection;
static char database[64];
static unsigned seed = 11;

static unsigned pick(unsigned n) {
  seed = seed * 1103515245u + 12345u;
  return (seed >> 16) % n;
}

/* BSON_APPEND_UTF8 looks at its value twice: it is picked before. */
static void append_one_of(bson_t *doc, const char *key, const char *const *texts, unsigned n) {
  const char *text = texts[pick(n)];
  BSON_APPEND_UTF8(doc, key, text);
}

/* ---- documents: each field absent, null or one of the values that nodes write ---- */

static void append_names(bson_t *doc, const char *key) {
  static const char *const names[] = {"a", "b", "~delayed", "~dead"};
  bson_t array;
  unsigned what = pick(6);
  if (what == 0)
    return;
  if (what == 1) {
    BSON_APPEND_NULL(doc, key);
    return;
  }
  BSON_APPEND_ARRAY_BEGIN(doc, key, &array);
  for (unsigned i = 0; i < what - 2 && i < 2; i++)
    append_one_of(&array, i ? "1" : "0", names, 4);
  bson_append_array_end(doc, &array);
}

/* Hours away from now: no clock decides. */
static void append_date(bson_t *doc, const char *key, int64_t now_ms) {
  static const int64_t hours[] = {-48, -1, 1, 48};
  unsigned what = pick(6);
  if (what == 1)
    BSON_APPEND_NULL(doc, key);
  else if (what > 1)
    BSON_APPEND_DATE_TIME(doc, key, now_ms + hours[what - 2] * 3600000);
}

static void append_flag(bson_t *doc, const char *key) {
  unsigned what = pick(4);
  if (what > 1)
    BSON_APPEND_BOOL(doc, key, what == 2);
}

static void append_claim(bson_t *doc, int64_t now_ms) {
  static const char *const states[] = {"claimed", "delayed", "blocked", "done", "dead"};
  bson_t sq;
  if (pick(5) == 0)
    return;
  BSON_APPEND_DOCUMENT_BEGIN(doc, "sq", &sq);
  if (pick(5))
    append_one_of(&sq, "state", states, 5);
  append_date(&sq, "until", now_ms);
  append_date(&sq, "life", now_ms);
  append_names(&sq, "to");
  append_flag(&sq, "head");
  if (pick(2))
    BSON_APPEND_INT32(&sq, "attempts", (int32_t)pick(5));
  if (pick(2))
    append_one_of(&sq, "owner", (const char *const[]){"a", "b"}, 2);
  if (pick(2))
    BSON_APPEND_UTF8(&sq, "group", "g");
  if (pick(2))
    BSON_APPEND_INT64(&sq, "sent", now_ms - pick(100000));
  bson_append_document_end(doc, &sq);
}

static void insert_documents(int64_t now_ms) {
  bson_error_t error;
  for (int i = 0; i < DOCUMENTS; i++) {
    bson_t doc = BSON_INITIALIZER;
    BSON_APPEND_INT32(&doc, "_id", i);
    append_names(&doc, "processed_by");
    append_names(&doc, "recipients");
    append_date(&doc, "delete_at", now_ms);
    append_flag(&doc, "exclusive");
    append_flag(&doc, "timing_out");
    BSON_APPEND_INT64(&doc, "ttl", pick(2) * 5000);
    BSON_APPEND_INT64(&doc, "timestamp", now_ms - 3600000 + pick(2) * 7200000);
    append_claim(&doc, now_ms);
    assert_true(mongoc_collection_insert_one(collection, &doc, NULL, NULL, &error));
    bson_destroy(&doc);
  }
}

static int setup(void **state) {
  (void)state;
  snprintf(database, sizeof database, "evaluate_%ld", (long)getpid());
  client = mongoc_client_new(mongod_uri());
  assert_non_null(client);
  collection = mongoc_client_get_collection(client, database, "messages");
  insert_documents((int64_t)time(NULL) * 1000);
  return 0;
}

static int teardown(void **state) {
  bson_error_t error;
  mongoc_database_t *db = mongoc_client_get_database(client, database);
  (void)state;
  assert_true(mongoc_database_drop(db, &error));
  mongoc_database_destroy(db);
  mongoc_collection_destroy(collection);
  mongoc_client_destroy(client);
  return 0;
}

/* ---- changes ---- */

static void fail_with(const char *what, const bson_t *was, const bson_t *want, const bson_t *got) {
  char *a = bson_as_relaxed_extended_json(was, NULL);
  char *b = bson_as_relaxed_extended_json(want, NULL);
  char *c = bson_as_relaxed_extended_json(got, NULL);
  fail_msg("%s of %s:\nMongoDB %s\nhere    %s", what, a, b, c);
}

/* In whatever order: MongoDB gives a field that went and came back its old place. */
static bool has_all(const bson_t *a, const bson_t *b) {
  bson_iter_t it, other;
  bson_t sub, other_sub;
  uint32_t len;
  const uint8_t *data;
  assert_true(bson_iter_init(&it, a));
  while (bson_iter_next(&it)) {
    if (!bson_iter_init_find(&other, b, bson_iter_key(&it)))
      return false;
    if (!BSON_ITER_HOLDS_DOCUMENT(&it) || !BSON_ITER_HOLDS_DOCUMENT(&other)) {
      if (bson_iter_type(&it) != bson_iter_type(&other) || msg_mongo_order(&it, &other) != 0)
        return false;
      continue;
    }
    bson_iter_document(&it, &len, &data);
    bson_init_static(&sub, data, len);
    bson_iter_document(&other, &len, &data);
    bson_init_static(&other_sub, data, len);
    if (!has_all(&sub, &other_sub) || !has_all(&other_sub, &sub))
      return false;
  }
  return true;
}

/* The server's row has its own $$NOW. */
static void compare(const char *what, const bson_t *change) {
  bson_t pipeline = BSON_INITIALIZER, *now = BCON_NEW("$addFields", "{", "now", "$$NOW", "}");
  bson_t *sort = BCON_NEW("$sort", "{", "_id", BCON_INT32(1), "}"), all = BSON_INITIALIZER;
  bson_t *opts = BCON_NEW("sort", "{", "_id", BCON_INT32(1), "}");
  bson_t any = BSON_INITIALIZER;
  const bson_t *want, *was;
  bson_iter_t it;
  char unknown[32] = "";
  int n = 0;
  bson_concat(&pipeline, change);
  BSON_APPEND_DOCUMENT(&pipeline, "8", now);
  bson_copy_to(&pipeline, &all);
  BSON_APPEND_DOCUMENT(&all, "9", sort);
  mongoc_cursor_t *server =
      mongoc_collection_aggregate(collection, MONGOC_QUERY_NONE, &all, NULL, NULL);
  mongoc_cursor_t *before = mongoc_collection_find_with_opts(collection, &any, opts, NULL);
  for (; mongoc_cursor_next(server, &want) && mongoc_cursor_next(before, &was); n++) {
    assert_true(bson_iter_init_find(&it, want, "now"));
    msg_mongo_scope s = {.now_ms = bson_iter_date_time(&it), .unknown = unknown};
    bson_t *got = bson_copy(was);
    msg_mongo_stages_change(&s, &pipeline, got);
    assert_string_equal(unknown, "");
    if (!has_all(want, got) || !has_all(got, want))
      fail_with(what, was, want, got);
    bson_destroy(got);
  }
  assert_int_equal(n, DOCUMENTS);
  mongoc_cursor_destroy(server);
  mongoc_cursor_destroy(before);
  bson_destroy(&pipeline);
  bson_destroy(&all);
  bson_destroy(now);
  bson_destroy(sort);
  bson_destroy(opts);
}

static void changes_are_equal(void **state) {
  struct {
    const char *what;
    bson_t *change;
  } all[] = {
      {"claim", msg_mongo_change_claim("a", "token", 5000, 3, false)},
      {"claim of what expires", msg_mongo_change_claim("$a", "token", 5000, 3, true)},
      {"ack", msg_mongo_change_ack("mark")},
      {"release", msg_mongo_change_release("mark", &(msg_settle){0}, "a", 3)},
      {"retry",
       msg_mongo_change_release("mark", &(msg_settle){.reason = "$e", .max_attempts = 2}, "a", 3)},
      {"snooze", msg_mongo_change_release("mark", &(msg_settle){.refund = true}, "a", 3)},
      {"end of a lease", msg_mongo_change_release("mark", &(msg_settle){0}, NULL, 0)},
      {"free", msg_mongo_change_free("mark")},
      {"release with delay",
       msg_mongo_change_release("mark", &(msg_settle){.delay_ms = 70000}, "$b", 3)},
      {"extend", msg_mongo_change_extend("mark", &(msg_settle){.lease_ms = 9000})},
      {"extend with progress",
       msg_mongo_change_extend("mark", &(msg_settle){.lease_ms = 9000, .progress = "$5"})},
      {"extend to a time",
       msg_mongo_change_extend("mark", &(msg_settle){.lease_ms = 9000, .until_ms = 4000000000000})},
      {"reject", msg_mongo_change_bury("mark", "$why")},
      {"revive", msg_mongo_change_revive()},
      {"redrive", msg_mongo_change_redrive(false)}};
  (void)state;
  for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
    compare(all[i].what, all[i].change);
    bson_destroy(all[i].change);
  }
}

/* ---- filters ---- */

/* Whom the server finds, and whom it finds by the weaker filter. */
static void find(const bson_t *filter, bool *found) {
  const bson_t *doc;
  bson_error_t error;
  bson_iter_t it;
  mongoc_cursor_t *cursor = mongoc_collection_find_with_opts(collection, filter, NULL, NULL);
  while (mongoc_cursor_next(cursor, &doc)) {
    assert_true(bson_iter_init_find(&it, doc, "_id"));
    found[bson_iter_int32(&it)] = true;
  }
  if (mongoc_cursor_error(cursor, &error))
    fail_msg("%s", error.message);
  mongoc_cursor_destroy(cursor);
}

static void match_all(const char *json) {
  bool want[DOCUMENTS] = {false}, weaker[DOCUMENTS] = {false};
  bson_error_t error;
  bson_t *filter = bson_new_from_json((const uint8_t *)json, -1, &error), weak = BSON_INITIALIZER,
         any = BSON_INITIALIZER;
  const bson_t *doc;
  char unknown[32] = "";
  if (!filter)
    fail_msg("%s: %s", json, error.message);
  find(filter, want);
  msg_mongo_weaken(filter, &weak);
  find(&weak, weaker);
  mongoc_cursor_t *cursor = mongoc_collection_find_with_opts(collection, &any, NULL, NULL);
  while (mongoc_cursor_next(cursor, &doc)) {
    bson_iter_t it;
    assert_true(bson_iter_init_find(&it, doc, "_id"));
    int id = bson_iter_int32(&it);
    msg_mongo_scope s = {.doc = doc, .now_ms = (int64_t)time(NULL) * 1000, .unknown = unknown};
    if (msg_mongo_match(&s, filter) != want[id] || (want[id] && !weaker[id])) {
      char *text = bson_as_relaxed_extended_json(doc, NULL);
      fail_msg("%s: MongoDB says %d, %d by the weaker one, of %s", json, want[id], weaker[id],
               text);
    }
  }
  assert_string_equal(unknown, "");
  mongoc_cursor_destroy(cursor);
  bson_destroy(&weak);
  bson_destroy(filter);
}

static void filters_are_equal(void **state) {
  static const char *const filters[] = {
      "{\"processed_by\": {\"$in\": [null, []]}}",
      "{\"processed_by\": {\"$in\": [null, [], [\"~delayed\"]]}}",
      "{\"processed_by\": {\"$not\": {\"$all\": [\"a\", \"b\"]}}}",
      "{\"processed_by.0\": {\"$exists\": true}, \"sq.state\": null}",
      "{\"processed_by\": [\"a\"]}",
      "{\"recipients\": {\"$in\": [\"a\", null]}, \"exclusive\": {\"$in\": [false, null]}}",
      "{\"delete_at\": {\"$not\": {\"$lte\": {\"$date\": \"2020-01-01T00:00:00Z\"}}}}",
      "{\"sq.attempts\": {\"$not\": {\"$gte\": 2}}, \"sq.head\": {\"$ne\": true}}",
      "{\"sq.attempts\": {\"$gt\": 1, \"$lt\": 4}, \"sq.state\": {\"$nin\": [\"dead\", \"done\"]}}",
      "{\"$nor\": [{\"sq.state\": \"claimed\", \"sq.until\": {\"$gt\": {\"$date\": "
      "\"2020-01-01T00:00:00Z\"}}}], \"$or\": [{\"sq.head\": true}, {\"exclusive\": true}]}",
      "{\"$expr\": {\"$gt\": [\"$sq.until\", {\"$add\": [\"$$NOW\", 5]}]}, \"sq.state\": "
      "\"claimed\"}",
      "{\"$expr\": {\"$or\": [{\"$lte\": [\"$delete_at\", null]}, {\"$gt\": [\"$delete_at\", "
      "\"$$NOW\"]}]}}",
      "{\"$or\": [{\"exclusive\": true, \"$expr\": {\"$lte\": [\"$sq.until\", \"$$NOW\"]}}, "
      "{\"sq.group\": {\"$exists\": true}}]}",
      "{\"$nor\": [{\"$expr\": {\"$in\": [\"$sq.state\", [\"claimed\", \"done\"]]}}]}"};
  (void)state;
  for (size_t i = 0; i < sizeof filters / sizeof *filters; i++)
    match_all(filters[i]);
}

int main(void) {
  static const struct CMUnitTest tests[] = {cmocka_unit_test(changes_are_equal),
                                            cmocka_unit_test(filters_are_equal)};
  mongod_uri(); /* which may end it */
  mongoc_init();
  return cmocka_run_group_tests(tests, setup, teardown);
}
