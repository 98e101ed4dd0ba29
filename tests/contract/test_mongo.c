/* The contract on MongoDB, on the server that the run shares. Other layouts: test_mongo_multi.c,
 * test_mongo_dual.c. All tests use one database, which is emptied after each of them.
 * MSG_TEST_SHARDED_DATABASE names a prepared one. */
#include <mongoc/mongoc.h>
#include <sqlite3.h>
#include <unistd.h>

#include "contract/contract.h"
#include "store/mongo/client/store.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

#ifndef LAYOUT
#define LAYOUT "standard"
#endif

static mongoc_client_t *client;
static char database_name[64];

static void setup(void **place, msg_store **store) {
  char uri[1200];
  msg_err err = MSG_ERR_INIT;
  mongod_database(database_name, NULL, uri, sizeof uri);
  contract_ok(mongo_open_connected(uri, store, &err), &err, __FILE__, __LINE__);
#ifdef POPPYDB
  ((msg_mongo_store *)*store)->poppydb = true;
  ((msg_mongo_store *)*store)->replicated = false;
#endif
  *place = NULL;
}

static msg_session *session(void *place, msg_store *store, const char *queue,
                            const msg_settings *settings) {
  msg_session *s = NULL;
  msg_err err = MSG_ERR_INIT;
  (void)place;
  contract_ok(store->ops->session_open(store, NULL, queue, settings, &s, &err), &err, __FILE__,
              __LINE__);
  return s;
}

static void session_end(void *place, msg_session *s) {
  (void)place;
  s->ops->session_close(s);
}

static void drop(const char *name) {
  bson_error_t error;
  mongoc_database_t *database = mongoc_client_get_database(client, name);
  if (!mongoc_database_drop(database, &error))
    print_error("%s stays: %s\n", name, error.message);
  mongoc_database_destroy(database);
}

static void empty(const char *name) {
  bson_t all = BSON_INITIALIZER;
  mongoc_database_t *database = mongoc_client_get_database(client, name);
  char **names = mongoc_database_get_collection_names_with_opts(database, NULL, NULL);
  assert_non_null(names);
  for (char **at = names; *at; at++) {
    mongoc_collection_t *c = mongoc_database_get_collection(database, *at);
    if (strncmp(*at, "msg", 3) == 0 && !strstr(*at, "_dm_"))
      assert_true(mongoc_collection_delete_many(c, &all, NULL, NULL, NULL));
    else /* An empty lane, or a collection of another queue, would still be listed. */
      assert_true(mongoc_collection_drop(c, NULL));
    mongoc_collection_destroy(c);
  }
  bson_strfreev(names);
  mongoc_database_destroy(database);
}

static void teardown(void *place, msg_store *store) {
  (void)place;
  store->ops->store_close(store);
  empty(database_name);
}

int main(void) {
  static contract_adapter mongo = {.name = "MongoDB, layout " LAYOUT,
                                   .layout = LAYOUT,
                                   .setup = setup,
                                   .session = session,
                                   .session_end = session_end,
                                   .teardown = teardown,
                                   .rivals_reorder = true};
  const char *uri = mongod_uri();
  msg_pattern_set_glob(sqlite3_strglob);
  const char *prepared = getenv("MSG_TEST_SHARDED_DATABASE");
  if (prepared)
    snprintf(database_name, sizeof database_name, "%s", prepared);
  else
    snprintf(database_name, sizeof database_name, "contract_%ld", (long)getpid());
  mongo.sharded = prepared != NULL;
  mongoc_init();
  client = mongoc_client_new(uri);
  if (!client)
    return 1;
  int failed = contract_run(&mongo);
  if (!prepared)
    drop(database_name);
  mongoc_client_destroy(client);
  return failed;
}
