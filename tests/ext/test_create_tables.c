/* test_create_tables.c - creating and repairing the store's tables while allocations fail. */
/* test-labels: slow sequential */
#include "support/cmocka_compat.h"

#include "support/fail_alloc.h"
#include "support/host.h"

static const char CREATE[] = "SELECT json_array_length(msg_create_tables())";

static int install(void **state) {
  (void)state;
  fail_alloc_install_sqlite();
  return 0;
}

/* A new connection finds a store without jobs that lacks one table. */
static sqlite3 *open_damaged(void) {
  sqlite3 *db = host_open_static(":memory:");
  host_run(db, "CREATE TABLE msg_store(version, store_id); CREATE TABLE orders(item);"
               "INSERT INTO orders VALUES ('tea')");
  return db;
}

static bool fail_allocation(const char *sql, long nth) {
  long before = fail_alloc_live();
  sqlite3 *db = open_damaged();
  fail_alloc_arm(nth, nth % 2);
  int rc = sqlite3_exec(db, sql, NULL, NULL, NULL);
  bool fired = fail_alloc_disarm();
  if (rc != SQLITE_OK && rc != SQLITE_NOMEM && sqlite3_extended_errcode(db) != SQLITE_IOERR_NOMEM)
    fail_msg("%s, allocation %ld: %s", sql, nth, sqlite3_errmsg(db));
  assert_true(sqlite3_get_autocommit(db));
  host_run(db, "SELECT msg_purge('t')");
  host_run(db, CREATE);
  host_run(db, "SELECT msg_enqueue('t', item) FROM orders");
  assert_string_equal(host_text(db, "SELECT value FROM msg_claim('t')"), "tea");
  host_close(db);
  assert_true(nth == 0 || fail_alloc_live() == before);
  return fired;
}

static void a_failed_allocation_leaves_a_store_that_can_be_repaired(void **state) {
  static const char *const CALLS[] = {CREATE, "SELECT msg_enqueue('t', 1)", "SELECT msg_doctor()"};
  (void)state;
  fail_allocation(CREATE, 0); /* Some memory is allocated once for the process. */
  for (size_t i = 0; i < sizeof CALLS / sizeof CALLS[0]; i++)
    for (long nth = 1; fail_allocation(CALLS[i], nth); nth += 61)
      ;
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_failed_allocation_leaves_a_store_that_can_be_repaired),
  };
  return cmocka_run_group_tests(tests, install, NULL);
}
