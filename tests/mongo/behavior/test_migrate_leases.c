/* Takes the migration of batch leases through the sanitizers, also as it runs on PoppyDB. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <unistd.h>

#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/format/template.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

static mongoc_client_t *client;
static char database[64];

static void insert(const char *collection, bson_t *document) {
  msg_auto_bson *command = MSG_BSON({"insert": Name(collection), "documents": [Take(document)]});
  assert_true(mongoc_client_command_simple(client, database, command, NULL, NULL, NULL));
}

static int64_t count(const char *name, bson_t *filter) {
  mongoc_collection_t *collection = mongoc_client_get_collection(client, database, name);
  const int64_t n = mongoc_collection_count_documents(collection, filter, NULL, NULL, NULL, NULL);
  mongoc_collection_destroy(collection);
  bson_destroy(filter);
  return n;
}

/* Each lease names both jobs, and has got one of them. */
static void write_leases(void) {
  const char *const tokens[] = {"finished", "open"};
  const msg_oid ids[] = {msg_oid_new(), msg_oid_new()};
  for (size_t i = 0; i < 2; i++) {
    insert("msg", MSG_BSON({"_id": ObjectId(&ids[i]), "processed_by": ["old"],
                            "sq": {"state": "claimed", "token": Name(tokens[i]), "lease": true}}));
    insert("msg_leases", MSG_BSON({"_id": Name(tokens[i]), "in": "msg", "ids": ObjectIds(ids, 2),
                                   If(i == 0) "done": true}));
  }
  insert("msg_leases", MSG_BSON({"_id": {"in": "msg", "what": "claim"}, "holder": "old"}));
}

static void migrate(bool is_poppydb) {
  char uri[1200];
  msg_store *store;
  msg_session *session;
  msg_settings settings;
  msg_mongo_use u;
  (void)snprintf(database, sizeof database, "leases_%d_%ld", is_poppydb, (long)getpid());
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
  write_leases();

  assert_int_equal(msg_mongo_take_bounded(s, "test", &u, NULL), MSG_OK);
  assert_int_equal(msg_mongo_migrate_leases(s, &u, NULL), MSG_OK);
  msg_mongo_give(&u);
  assert_int_equal(count("msg", bson_new()), 1);
  assert_int_equal(count("msg", MSG_BSON({"sq": {"state": "claimed", "token": "open"}})), 1);
  assert_int_equal(count("msg_leases", bson_new()), 1);
  assert_int_equal(count("msg_leases", MSG_BSON({"holder": "old"})), 1);

  mongoc_client_destroy(client);
  session->ops->session_close(session);
  store->ops->store_close(store);
}

static void leases_are_migrated(void **state) {
  (void)state;
  migrate(false);
}

static void leases_are_migrated_without_transactions_or_pipelines(void **state) {
  (void)state;
  migrate(true);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(leases_are_migrated),
      cmocka_unit_test(leases_are_migrated_without_transactions_or_pipelines),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
