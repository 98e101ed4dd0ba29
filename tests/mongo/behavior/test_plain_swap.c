/* On PoppyDB, a computed write takes one command for each document. These tests check its timeout.
 * Their fail point delays only their own collection, because the server is shared. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <unistd.h>

#include "store/mongo/client/plain_swap.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/format/document.h"
#include "store/mongo/open.h"
#include "support/mongod.h"

#define NAME "plain_swap"
enum { DOCUMENTS = 30, TIMEOUT_MS = 4000 };

static mongoc_client_t *admin;
static char database[64];

static void run_command(const char *on, bson_t *command) {
  bson_error_t error;
  if (!mongoc_client_command_simple(admin, on, command, NULL, NULL, &error))
    fail_msg("%s", error.message);
  bson_destroy(command);
}

/* Returns how many documents the write reports as deleted, or -1 if it fails. */
static int64_t delete_with_delay(int32_t delay_ms) {
  char uri[1200], collection[128];
  msg_store *store = NULL;
  msg_err err = MSG_ERR_INIT;
  mongod_database(database, NULL, uri, sizeof uri);
  snprintf(collection, sizeof collection, "%s." NAME, database);
  assert_int_equal(msg_mongo_open(uri, &store, &err), MSG_OK);
  for (int32_t i = 0; i < DOCUMENTS; i++)
    run_command(database,
                BCON_NEW("insert", NAME, "documents", "[", "{", "_id", BCON_INT32(i), "}", "]"));
  run_command("admin", BCON_NEW("configureFailPoint", "failCommand", "mode", "alwaysOn", "data",
                                "{", "namespace", BCON_UTF8(collection), "failCommands", "[",
                                "delete", "]", "blockConnection", BCON_BOOL(true), "blockTimeMS",
                                BCON_INT32(delay_ms), "}"));

  msg_mongo_session session = {
      .base.store = store, .store = (msg_mongo_store *)store, .write_timeout_ms = TIMEOUT_MS};
  msg_mongo_use use;
  bson_error_t error;
  bson_t reply, *all = BCON_NEW("$expr", "{", "$gt", "[", "$_id", BCON_INT32(-1), "]", "}");
  assert_int_equal(msg_mongo_take_bounded(&session, "delete", &use, &err), MSG_OK);
  bool ok = msg_mongo_swap(&use, NAME, all, NULL, &reply, &error);
  int64_t deleted = ok ? msg_mongo_get_int(&reply, "n", 0) : -1;
  msg_mongo_give(&use);
  bson_destroy(&reply);
  bson_destroy(all);
  store->ops->store_close(store);
  return deleted;
}

static int clean_up(void **state) {
  (void)state;
  run_command("admin", BCON_NEW("configureFailPoint", "failCommand", "mode", "off"));
  run_command(database, BCON_NEW("dropDatabase", BCON_INT32(1)));
  return 0;
}

static void a_write_that_makes_progress_outlasts_the_timeout(void **state) {
  (void)state;
  assert_int_equal(delete_with_delay((TIMEOUT_MS + 500) / DOCUMENTS), DOCUMENTS);
}

static void a_write_without_progress_times_out(void **state) {
  (void)state;
  assert_int_equal(delete_with_delay(TIMEOUT_MS + 1000), -1);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test_teardown(a_write_that_makes_progress_outlasts_the_timeout, clean_up),
      cmocka_unit_test_teardown(a_write_without_progress_times_out, clean_up),
  };
  const char *uri = mongod_uri();
  snprintf(database, sizeof database, NAME "_%ld", (long)getpid());
  mongoc_init();
  admin = mongoc_client_new(uri);
  int failed = cmocka_run_group_tests(tests, NULL, NULL);
  mongoc_client_destroy(admin);
  return failed;
}
