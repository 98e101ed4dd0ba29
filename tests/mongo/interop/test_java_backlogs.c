/* Takes the diagnosis of Java nodes' topics through the sanitizers. test_on_call.py has the
 * detailed tests. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/str.h"
#include "engine/monitor/diagnosis.h"
#include "store/mongo/format/template.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

enum { MINUTE_MS = 60000 };

static mongoc_client_t *client;
static char database[64];

static void insert(const char *collection, bson_t *document) {
  msg_auto_bson *command = MSG_BSON({"insert": Name(collection), "documents": [Take(document)]});
  assert_true(mongoc_client_command_simple(client, database, command, NULL, NULL, NULL));
}

static int64_t ago(int64_t minutes) {
  return msg_clock_now_ms() - minutes * MINUTE_MS;
}

static void add_job(const char *topic, int minutes, bool is_done, const char *owner) {
  const msg_oid id = msg_oid_new();
  insert("msg", MSG_BSON({"_id": ObjectId(&id), "topic": Text(topic), "exclusive": true,
                          "timestamp": Long(ago(minutes)), "timing_out": false,
                          "processed_by": [If(is_done) "alive"]}));
  if (owner)
    insert("msg_lck", MSG_BSON({"_id": ObjectId(&id), "lock_id": Text(owner)}));
}

static int note_cause(void *text, const msg_diagnosis *d) {
  msg_str_appendf(text, "%s: %s;", d->topic, d->cause);
  return MSG_OK;
}

static int note_listeners(void *text, const msg_count *topic) {
  msg_str_appendf(text, " %lld", (long long)topic->listeners);
  return MSG_OK;
}

static void locks_and_processed_jobs_give_the_causes(void **) {
  char uri[1200];
  msg_store *store;
  msg_session *session;
  msg_settings settings;
  (void)snprintf(database, sizeof database, "java_backlogs_%ld", (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
  msg_settings_init(&settings);
  assert_int_equal(mongo_open_connected(uri, &store, NULL), MSG_OK);
  assert_int_equal(store->ops->session_open(store, NULL, "msg", &settings, &session, NULL), MSG_OK);
  client = mongoc_client_new(uri);
  insert("msg_participants", MSG_BSON({"_id": "alive", "last_seen": Long(ago(-60))}));
  insert("msg_participants", MSG_BSON({"_id": "dead", "last_seen": Long(ago(60))}));
  add_job("export", 0, false, "dead");
  for (int minutes = 9; minutes > 0; minutes--)
    add_job("render", minutes, minutes > 7, minutes == 7 ? "alive" : NULL);

  msg_str text = MSG_STR_INIT;
  assert_int_equal(msg_diagnose(session, NULL, note_cause, &text, NULL), MSG_OK);
  assert_int_equal(session->ops->admin.topics(session, NULL, note_listeners, &text, NULL), MSG_OK);
  assert_string_equal(text.s, "export: stale_claim;render: growing; -1 -1");

  msg_str_clear(&text);
  mongoc_client_destroy(client);
  session->ops->session_close(session);
  store->ops->store_close(store);
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(locks_and_processed_jobs_give_the_causes)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
