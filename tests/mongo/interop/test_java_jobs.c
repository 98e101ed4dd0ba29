/* Takes a Java sender's job through the sanitizers, also as it runs on PoppyDB: its sender deletes
 * it under its worker, and then its dead letter. test_lifetimes.py has the detailed tests. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/moved_id.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

enum { HOUR_MS = 3600000, JOBS = 40 };

static mongoc_client_t *client;
static char database[64];

static void run(bson_t *command) {
  assert_true(mongoc_client_command_simple(client, database, command, NULL, NULL, NULL));
  bson_destroy(command);
}

static int64_t count(const char *name, bson_t *filter) {
  mongoc_collection_t *collection = mongoc_client_get_collection(client, database, name);
  const int64_t n = mongoc_collection_count_documents(collection, filter, NULL, NULL, NULL, NULL);
  mongoc_collection_destroy(collection);
  bson_destroy(filter);
  return n;
}

/* The job is past its expiry, and its sender has deleted it. */
static void remember_claim(msg_mongo_session *s, const msg_settle_item *item) {
  const int64_t now_ms = msg_clock_now_ms();
  msg_auto_bson *doc = MSG_BSON({
    "_id": ObjectId(&item->id), "topic": "t", "exclusive": true, "processed_by": ["n"],
    "timestamp": Long(now_ms - HOUR_MS), "ttl": Long(1000), "timing_out": true,
    "delete_at": Date(now_ms + HOUR_MS),
    "sq": {"state": "claimed", "owner": "n", "token": Name(item->token), "attempts": 1, "key": "k",
           "until": Date(now_ms + HOUR_MS), "life": Date(now_ms - HOUR_MS + 1000)}});
  msg_message job;
  assert_int_equal(msg_mongo_message(doc, now_ms, true, &job, NULL), MSG_OK);
  msg_mongo_java_claims_note(s, &job, doc);
  msg_message_clear(&job);
}

static void reject_deleted_job(bool is_poppydb) {
  char uri[1200];
  msg_store *store;
  msg_session *session;
  msg_settings settings;
  msg_err err = MSG_ERR_INIT;
  (void)snprintf(database, sizeof database, "java_jobs_%d_%ld", is_poppydb, (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
  msg_settings_init(&settings);
  assert_int_equal(mongo_open_connected(uri, &store, NULL), MSG_OK);
  assert_int_equal(store->ops->session_open(store, NULL, "msg", &settings, &session, NULL), MSG_OK);
  msg_mongo_session *s = (msg_mongo_session *)session;
  if (is_poppydb) {
    s->store->poppydb = true;
    s->store->replicated = false;
  }
  client = mongoc_client_new(uri);
  const msg_actor actor = {.node = "n", .settings = &settings};
  msg_settle_item items[JOBS];
  for (size_t i = JOBS; i-- > 0;) {
    items[i] = (msg_settle_item){.id = msg_oid_new(), .token = "0123456789abcdef01234567"};
    remember_claim(s, &items[i]);
  }
  char step[64];
  msg_oid_hex(&items[0].id, step);
  memcpy(step + MSG_OID_HEX, "/1/a", sizeof "/1/a");
  run(MSG_BSON({"insert": "sq.steps.msg", "documents": [{"_id": Text(step), "token": "t"}]}));
  run(MSG_BSON({"insert": "msg_keys",
                "documents": [{"_id": {"t": "t", "k": "k"}, "msg": ObjectId(&items[0].id)}]}));

  const msg_settle extend = {.verb = MSG_SETTLE_EXTEND, .lease_ms = HOUR_MS};
  const msg_settle reject = {.verb = MSG_SETTLE_REJECT, .reason = "no"};
  struct msg_unit_settle ack = {.how.verb = MSG_SETTLE_ACK, .items = &items[1], .n = 1};
  for (int is_acknowledging = 1; is_acknowledging >= 0; is_acknowledging--) {
    msg_mongo_java_claims_acknowledging(s, &(msg_unit){.settles = &ack, .settle_count = 1},
                                        is_acknowledging);
    assert_int_equal(session->ops->settle(session, &actor, &extend, &items[1], 1, &err), MSG_OK);
    assert_int_equal(items[1].done, !is_acknowledging);
  }
  assert_int_equal(session->ops->admin.remove(session, &actor, &items[1].id, MSG_EXPECT_ANY, &err),
                   MSG_OK);
  assert_int_equal(session->ops->settle(session, &actor, &reject, items, 2, &err), MSG_OK);
  assert_true(items[0].done && !items[1].done);

  const msg_oid moved = msg_moved_id(&items[0].id);
  msg_oid_hex(&moved, step);
  memcpy(step + MSG_OID_HEX, "/1/a", sizeof "/1/a");
  assert_int_equal(count("msg", bson_new()), 1);
  assert_int_equal(count("msg", MSG_BSON({"_id": ObjectId(&moved), "sq.state": "dead",
                                          "sq.origin": ObjectId(&items[0].id)})),
                                         1);
  assert_int_equal(count("sq.steps.msg", MSG_BSON({"_id": Text(step)})), 1);
  assert_int_equal(count("msg_keys", MSG_BSON({"msg": ObjectId(&moved)})), 1);

  mongoc_client_destroy(client);
  session->ops->session_close(session);
  store->ops->store_close(store);
}

static void a_deleted_job_becomes_a_dead_letter(void **state) {
  (void)state;
  reject_deleted_job(false);
}

static void it_does_so_without_transactions_or_pipelines(void **state) {
  (void)state;
  reject_deleted_job(true);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_deleted_job_becomes_a_dead_letter),
      cmocka_unit_test(it_does_so_without_transactions_or_pipelines),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
