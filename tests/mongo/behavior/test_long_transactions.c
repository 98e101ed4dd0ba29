/* The search for orphaned transactions spares the long ones. */
#include "support/cmocka_compat.h"

#include "base/clock.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/lifecycle/transaction.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

enum { PATIENCE_MS = 30000, URI_MAX = 1200 };

static int count_up(msg_mongo_use *u, msg_err *err) {
  bson_t *all = bson_new(), *count = BCON_NEW("$inc", "{", "n", BCON_INT32(1), "}");
  int rc = msg_mongo_update(u, "silent", "test", all, count, NULL, err);
  bson_destroy(count);
  bson_destroy(all);
  return rc;
}

static int fall_silent(msg_mongo_session *s, msg_mongo_use *u, void *runs, msg_err *err) {
  ++*(int *)runs;
  int rc = count_up(u, err);
  msg_clock_sleep_ms(300);
  msg_mongo_leftovers_end(s->store);
  msg_clock_sleep_ms(MSG_MONGO_SILENT_MS + 100);
  msg_mongo_leftovers_end(s->store);
  return rc == MSG_OK ? count_up(u, err) : rc;
}

static void a_silent_transaction_is_killed_but_its_repeat_is_not(void **state) {
  char uri[URI_MAX];
  msg_store *store;
  mongod_database("long_transactions", NULL, uri, sizeof uri);
  assert_int_equal(mongo_open_connected(uri, &store, NULL), MSG_OK);
  msg_mongo_session s = {.store = (msg_mongo_store *)store, .write_timeout_ms = PATIENCE_MS};
  msg_mongo_use u;
  int runs = 0;
  (void)state;
  assert_int_equal(msg_mongo_take_bounded(&s, "test", &u, NULL), MSG_OK);
  assert_int_equal(msg_mongo_transact(&s, &u, "test", fall_silent, &runs, NULL), MSG_OK);
  assert_int_equal(runs, 2);
  msg_mongo_give(&u);
  store->ops->store_close(store);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_silent_transaction_is_killed_but_its_repeat_is_not),
  };
  mongod_uri(); /* This skips the tests if there is no server. */
  return cmocka_run_group_tests(tests, NULL, NULL);
}
