#include "store/mongo/client/fail.h"

#include "support/cmocka_compat.h"

enum { LOCK_TIMEOUT = 24 };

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

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(a_transient_transaction_error_is_an_outage)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
