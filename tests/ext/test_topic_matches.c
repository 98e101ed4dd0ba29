/* msg_topic_matches keeps its compiled pattern for as long as the argument stays the same. */
#include "support/cmocka_compat.h"

#include "support/fail_alloc.h"
#include "support/host.h"

#define ROWS "WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < 1000) "

static sqlite3_stmt *prepare(sqlite3 *db, const char *sql) {
  sqlite3_stmt *stmt = NULL;
  assert_int_equal(sqlite3_prepare_v2(db, sql, -1, &stmt, NULL), SQLITE_OK);
  return stmt;
}

static void a_constant_pattern_is_compiled_once(void **state) {
  (void)state;
  sqlite3 *db = host_open(":memory:");
  host_run(db, "CREATE TABLE t AS " ROWS "SELECT 't.' || (i %% 10) AS topic FROM n");
  sqlite3_stmt *stmt = prepare(db, "SELECT sum(msg_topic_matches(?, topic)) FROM t");
  for (int run = 0; run < 2; run++) {
    sqlite3_bind_text(stmt, 1, run == 0 ? "/[1-3]$/" : "t.[45]", -1, SQLITE_STATIC);
    fail_alloc_arm(100, true); /* Compiling for each row would reach this allocation. */
    int rc = sqlite3_step(stmt);
    assert_false(fail_alloc_disarm());
    assert_int_equal(rc, SQLITE_ROW);
    assert_int_equal(sqlite3_column_int(stmt, 0), run == 0 ? 300 : 200);
    sqlite3_reset(stmt);
  }
  sqlite3_finalize(stmt);
  host_close(db);
}

static void a_pattern_may_change_with_each_row(void **state) {
  (void)state;
  sqlite3 *db = host_open(":memory:");
  assert_int_equal(
      host_int(db, ROWS "SELECT sum(i) FROM n WHERE msg_topic_matches(i || '*', '123')"),
      1 + 12 + 123);
  host_close(db);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_constant_pattern_is_compiled_once),
      cmocka_unit_test(a_pattern_may_change_with_each_row),
  };
  fail_alloc_install_sqlite();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
