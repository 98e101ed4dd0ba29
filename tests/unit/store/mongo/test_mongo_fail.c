#include "store/mongo/client/fail.h"

#include "base/clock.h"
#include "store/mongo/client/cluster.h"
#include "support/cmocka_compat.h"

enum { LOCK_TIMEOUT = 24, MINUTE_MS = 60000 };

/* The relay refuses a batch after repeated errors of the kind MSG_BACKEND. */
static void a_transient_transaction_error_is_an_outage(void **state) {
  (void)state;
  static msg_mongo_store store = {.hosts = "db"};
  bson_error_t error = {.domain = MONGOC_ERROR_SERVER, .code = LOCK_TIMEOUT};
  bson_t *reply = BCON_NEW("errorLabels", "[", "TransientTransactionError", "]");
  msg_err err;
  assert_int_equal(msg_mongo_fail(&store, "relay", &error, NULL, &err), MSG_BACKEND);
  assert_false(err.retry);
  assert_int_equal(msg_mongo_fail(&store, "relay", &error, reply, &err), MSG_UNAVAILABLE);
  assert_true(err.retry);
  bson_destroy(reply);
}

static void a_failed_login_is_an_outage_for_a_minute_after_one_has_worked(void **state) {
  (void)state;
  static msg_mongo_cluster cluster;
  static msg_mongo_store store = {.hosts = "db"};
  const bson_error_t login = {MONGOC_ERROR_CLIENT, MONGOC_ERROR_CLIENT_AUTHENTICATE,
                              "Authentication failed."};
  const bson_error_t right = {.domain = MONGOC_ERROR_SERVER, .code = MSG_MONGO_UNAUTHORIZED};
  msg_err err;
  store.cluster = &cluster;
  assert_int_equal(msg_mongo_fail(&store, "open", &login, NULL, &err), MSG_AUTH);

  cluster.login_grace_until_ms = MSG_NEVER; /* A command has succeeded. */
  assert_int_equal(msg_mongo_fail(&store, "claim", &right, NULL, &err), MSG_AUTH);
  const int64_t before_ms = msg_clock_mono_ms();
  assert_int_equal(msg_mongo_fail(&store, "claim", &login, NULL, &err), MSG_UNAVAILABLE);
  assert_true(err.retry);
  assert_in_range(cluster.login_grace_until_ms - MINUTE_MS, before_ms, msg_clock_mono_ms());

  cluster.login_grace_until_ms -= 1000;
  const int64_t until_ms = cluster.login_grace_until_ms;
  assert_int_equal(msg_mongo_fail(&store, "claim", &login, NULL, &err), MSG_UNAVAILABLE);
  assert_int_equal(cluster.login_grace_until_ms, until_ms);

  cluster.login_grace_until_ms -= MINUTE_MS;
  assert_int_equal(msg_mongo_fail(&store, "claim", &login, NULL, &err), MSG_AUTH);
  assert_false(err.retry);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_transient_transaction_error_is_an_outage),
      cmocka_unit_test(a_failed_login_is_an_outage_for_a_minute_after_one_has_worked)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
