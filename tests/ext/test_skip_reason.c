/* msg_skip_reason selects the jobs whose event matches a former pattern and no current one. */
#include "support/cmocka_compat.h"

#include "support/host.h"

static void a_handler_skips_only_the_jobs_of_former_patterns(void **state) {
  (void)state;
  sqlite3 *db = host_open(":memory:");
  host_run(db, "CREATE TABLE handled(value)");
  host_run(db, "INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', '*')");
  host_run(db, "INSERT INTO msg_messages(topic, value) VALUES ('order.placed', 1), "
               "('stock.low', 2), ('order.paid', 4), ('newer', 8)");
  host_run(db, "SELECT msg_enqueue('billing', 16)");
  host_run(db, "SELECT msg_work('billing', '%s', '{\"max\": 5}')",
           "INSERT INTO handled SELECT :value WHERE msg_skip_reason(:event_topic, "
           "''[\"x\", \"order.paid\"]'', ''[\"/^stock/\", \"order.*\"]'') IS NULL");
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_jobs"), 0);
  assert_int_equal(host_int(db, "SELECT sum(value) FROM handled"), 4 + 8 + 16);
  host_close(db);
}

static void wrong_lists_are_refused(void **state) {
  static const char *const WRONG[] = {"NULL, '[\"a\"]', '[\"a\"]'",
                                      "NULL, '[]', '[\"*\", \"/(/\"]'",
                                      "'a', '[\"/(/\"]', '[\"a\"]'",
                                      "'a', '[7]', '[]'",
                                      "'a', '[]', 'a'",
                                      "'a', NULL, '[]'"};
  (void)state;
  sqlite3 *db = host_open(":memory:");
  for (size_t i = 0; i < sizeof WRONG / sizeof WRONG[0]; i++)
    host_fails(db, SQLITE_ERROR, "INVALID", "SELECT msg_skip_reason(%s)", WRONG[i]);
  host_close(db);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_handler_skips_only_the_jobs_of_former_patterns),
      cmocka_unit_test(wrong_lists_are_refused),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
