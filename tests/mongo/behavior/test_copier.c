/* The thread that copies other clients' events runs beside claims, held events and a close. */
#include "support/cmocka_compat.h"

#include <mongoc/mongoc.h>
#include <stdio.h>
#include <unistd.h>

#include "support/host.h"
#include "support/mongod.h"
#include "support/timing.h"

enum { HELD = 20, FREE = 5, BACKLOG = 1200 };
#define JOBS "SELECT count(*) FROM msg_jobs WHERE topic = 'billing'"

static char uri[1200];

static sqlite3 *open_worker(void) {
  sqlite3 *db = host_open(":memory:");
  host_run(db, "SELECT msg_open('%s', '{\"write_timeout_ms\": 60000}')", uri);
  host_run(db, "INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('billing', 'order')");
  host_run(db, "SELECT msg_claim('idle')");
  return db;
}

static void insert_events(mongoc_collection_t *messages, int n) {
  mongoc_bulk_operation_t *bulk = mongoc_collection_create_bulk_operation_with_opts(messages, NULL);
  for (int i = 0; i < n; i++) {
    bson_t *event = BCON_NEW("topic", "order", "sender", "java", "exclusive", BCON_BOOL(false),
                             "timestamp", BCON_INT64(msg_clock_now_ms() - 60000));
    mongoc_bulk_operation_insert(bulk, event);
    bson_destroy(event);
  }
  assert_true(mongoc_bulk_operation_execute(bulk, NULL, NULL));
  mongoc_bulk_operation_destroy(bulk);
}

static mongoc_client_session_t *hold_all(mongoc_client_t *client, mongoc_collection_t *messages) {
  mongoc_client_session_t *session = mongoc_client_start_session(client, NULL, NULL);
  bson_t *all = BCON_NEW("topic", "order"), *opts = bson_new();
  bson_t *change = BCON_NEW("$set", "{", "msg", "held", "}");
  assert_true(mongoc_client_session_start_transaction(session, NULL, NULL));
  assert_true(mongoc_client_session_append(session, opts, NULL));
  assert_true(mongoc_collection_update_many(messages, all, change, opts, NULL, NULL));
  bson_destroy(change);
  bson_destroy(opts);
  bson_destroy(all);
  return session;
}

static void each_event_gets_one_job(void **state) {
  char database[64];
  (void)state;
  snprintf(database, sizeof database, "copier_%ld", (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
  mongoc_client_t *client = mongoc_client_new(uri);
  mongoc_collection_t *messages = mongoc_client_get_collection(client, database, "msg");
  sqlite3 *observer = host_open(":memory:");
  host_run(observer, "SELECT msg_open('%s')", uri);
  insert_events(messages, HELD);
  host_run(observer, "INSERT INTO msg_subscriptions(name, topic) VALUES ('early', 'order.none')");
  host_run(observer, "SELECT msg_claim('idle')"); /* The holder would delay the first index. */
  mongoc_client_session_t *holder = hold_all(client, messages);

  sqlite3 *worker = open_worker();
  insert_events(messages, FREE);
  assert_eventually(host_int(observer, JOBS) == FREE);
  assert_int_equal(
      host_int(observer, "SELECT count(*) FROM msg_doctor WHERE item = 'blocked copy of events'"),
      1);
  mongoc_client_session_destroy(holder);
  assert_eventually(host_int(observer, JOBS) == HELD + FREE);

  /* The store closes while the thread is likely to be amid the backlog. */
  insert_events(messages, BACKLOG);
  assert_eventually(host_int(observer, JOBS) > HELD + FREE);
  host_close(worker);
  host_close(observer);
  worker = open_worker();
  assert_eventually(host_int(worker, "SELECT count(DISTINCT event_id) FROM msg_jobs") ==
                    HELD + FREE + BACKLOG);
  assert_int_equal(host_int(worker, JOBS), HELD + FREE + BACKLOG);
  host_close(worker);
  mongoc_collection_destroy(messages);
  mongoc_client_destroy(client);
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(each_event_gets_one_job)};
  mongod_uri(); /* This skips the tests if there is no server. */
  mongoc_init();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
