/* test_work.c - a worker that is interrupted or runs out of memory at any point loses nothing. */
#include "support/cmocka_compat.h"

#include "support/fail_alloc.h"
#include "support/host.h"

static const char SETUP[] =
    "PRAGMA synchronous = OFF; CREATE TABLE done(value CHECK (value <> 2)); SELECT msg_open();"
    "INSERT INTO msg_jobs(topic, value, max_attempts) VALUES ('t', 1, 9), ('t', 2, 1), ('t', 3, 9)";
static const char SERVE[] = "SELECT msg_serve('t', 'INSERT INTO done VALUES (:value) RETURNING 7',"
                            " '{\"batch\": 2, \"idle_ms\": 0}')";

static void finish(sqlite3 *db) {
  assert_true(sqlite3_get_autocommit(db));
  host_run(db, SERVE);
  assert_string_equal(host_text(db, "SELECT group_concat(value) FROM done"), "1,3");
  assert_string_equal(host_text(db, "SELECT group_concat(value || state) FROM msg_jobs"), "2dead");
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_messages WHERE value = 7"), 2);
  host_close(db);
}

static int interrupt_at_zero(unsigned event, void *countdown, void *stmt, void *sql) {
  (void)event, (void)sql;
  if (--*(int *)countdown == 0)
    sqlite3_interrupt(sqlite3_db_handle(stmt));
  return 0;
}

static void an_interrupt_after_any_statement(void **state) {
  (void)state;
  for (int nth = 1, countdown = 0; countdown <= 0; nth++) {
    sqlite3 *db = host_open_static(nth % 5 ? ":memory:" : host_path());
    host_run(db, SETUP);
    countdown = nth;
    sqlite3_trace_v2(db, SQLITE_TRACE_PROFILE, interrupt_at_zero, &countdown);
    int rc = sqlite3_exec(db, SERVE, NULL, NULL, NULL);
    if (rc != SQLITE_OK && rc != SQLITE_INTERRUPT)
      fail_msg("statement %d: %s", nth, sqlite3_errmsg(db));
    sqlite3_trace_v2(db, 0, NULL, NULL);
    finish(db);
  }
}

static void a_failed_allocation(void **state) {
  (void)state;
  bool fired = true;
  for (long nth = 1; fired; nth += 23) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    host_run(db, SETUP);
    fail_alloc_arm(nth, false);
    sqlite3_exec(db, SERVE, NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    assert_true(sqlite3_get_autocommit(db));
    host_run(db, "SELECT msg_open(); DELETE FROM msg_locks"); /* as if the leases had ended */
    finish(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(an_interrupt_after_any_statement),
      cmocka_unit_test(a_failed_allocation),
  };
  fail_alloc_install_sqlite();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
