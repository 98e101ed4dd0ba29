/* On PoppyDB, a computed write takes one command for each document. These tests check its timeout.
 * Their fail point affects only their own collection, because the server is shared. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <unistd.h>

#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "support/mongo_connected.h"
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

/* Changes all documents, or deletes them if `change` is NULL. Returns their number, or -1 after a
 * failure. The fail point gets `fault` as its data, which this call destroys. */
static int64_t write_with_fault(const bson_t *change, double probability, bson_t *fault) {
  char uri[1200], collection[128];
  msg_store *store = NULL;
  msg_err err = MSG_ERR_INIT;
  mongod_database(database, NULL, uri, sizeof uri);
  snprintf(collection, sizeof collection, "%s." NAME, database);
  assert_int_equal(mongo_open_connected(uri, &store, &err), MSG_OK);
  for (int32_t i = 0; i < DOCUMENTS; i++)
    run_command(database,
                BCON_NEW("insert", NAME, "documents", "[", "{", "_id", BCON_INT32(i), "}", "]"));
  BCON_APPEND(fault, "namespace", BCON_UTF8(collection), "failCommands", "[", "update", "delete",
              "]");
  run_command("admin",
              BCON_NEW("configureFailPoint", "failCommand", "mode", "{", "activationProbability",
                       BCON_DOUBLE(probability), "}", "data", BCON_DOCUMENT(fault)));

  msg_mongo_session session = {
      .base.store = store, .store = (msg_mongo_store *)store, .write_timeout_ms = TIMEOUT_MS};
  msg_mongo_use use;
  int64_t matched;
  bson_t *all = BCON_NEW("$expr", "{", "$gt", "[", "$_id", BCON_INT32(-1), "]", "}");
  session.store->plain = true;
  assert_int_equal(msg_mongo_take_bounded(&session, "write", &use, &err), MSG_OK);
  int rc = msg_mongo_update(&use, NAME, "write", all, change, &matched, &err);
  msg_mongo_give(&use);
  bson_destroy(all);
  bson_destroy(fault);
  store->ops->store_close(store);
  assert_true(rc == MSG_OK || rc == MSG_UNAVAILABLE);
  return rc == MSG_OK ? matched : -1;
}

static int64_t delete_with_delay(int32_t delay_ms) {
  return write_with_fault(
      NULL, 1, BCON_NEW("blockConnection", BCON_BOOL(true), "blockTimeMS", BCON_INT32(delay_ms)));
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

/* Half of the commands fail, so the attempts keep changing the first documents, and the chance that
 * one of them reaches the end is less than one in a million. */
static void retries_that_repeat_their_progress_time_out(void **state) {
  (void)state;
  enum { EXCEEDED_TIME_LIMIT = 262 };
  bson_t *change = BCON_NEW("$inc", "{", "writes", BCON_INT32(1), "}");
  bson_t *fault = BCON_NEW("errorCode", BCON_INT32(EXCEEDED_TIME_LIMIT), "errorLabels", "[", "]");
  assert_int_equal(write_with_fault(change, 0.5, fault), -1);
  bson_destroy(change);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test_teardown(a_write_that_makes_progress_outlasts_the_timeout, clean_up),
      cmocka_unit_test_teardown(a_write_without_progress_times_out, clean_up),
      cmocka_unit_test_teardown(retries_that_repeat_their_progress_time_out, clean_up),
  };
  const char *uri = mongod_uri();
  snprintf(database, sizeof database, NAME "_%ld", (long)getpid());
  mongoc_init();
  admin = mongoc_client_new(uri);
  int failed = cmocka_run_group_tests(tests, NULL, NULL);
  mongoc_client_destroy(admin);
  return failed;
}
