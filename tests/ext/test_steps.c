/* test_steps.c - steps, signals and progress when an allocation fails. */
/* test-labels: slow sequential */
#include "support/cmocka_compat.h"

#include <stdio.h>

#include "support/fail_alloc.h"
#include "support/host.h"

static void a_failed_allocation_keeps_a_step_with_its_rows(void **state) {
  (void)state;
  bool fired = true;
  for (long nth = 1; fired; nth++) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    char work[512];
    host_run(db, "CREATE TABLE done(n); INSERT INTO msg_jobs(topic) VALUES ('t')");
    const char *claim =
        host_text(db, "SELECT printf('%%Q, %%Q', id, token) FROM msg_claim('t') WHERE renew = 1");
    (void)snprintf(
        work, sizeof work,
        "BEGIN; INSERT INTO done VALUES (1);"
        "INSERT INTO msg_steps(id, token, name, result) VALUES (%s, 'a', 'text'); COMMIT;"
        "SELECT msg_progress(%s, x'00'); SELECT msg_status(id), result FROM msg_steps",
        claim, claim);
    fail_alloc_arm(nth, false);
    sqlite3_exec(db, work, NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    if (!sqlite3_get_autocommit(db))
      host_run(db, "ROLLBACK");
    assert_int_equal(host_int(db, "SELECT count(*) FROM msg_steps WHERE result = 'text'"),
                     host_int(db, "SELECT count(*) FROM done"));
    host_close(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

static void a_failed_allocation_loses_no_wake_up(void **state) {
  (void)state;
  bool fired = true;
  for (long nth = 1; fired; nth++) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    char work[256];
    host_run(db, "INSERT INTO msg_jobs(topic) VALUES ('t')");
    const char *id = host_text(db, "SELECT quote(id) FROM msg_claim('t')");
    (void)snprintf(work, sizeof work,
                   "SELECT msg_snooze(%s, '1h', NULL, NULL, 'go'); SELECT msg_status(%s);"
                   "SELECT msg_signal(%s, 'go', 'text'); SELECT * FROM msg_signals",
                   id, id, id);
    fail_alloc_arm(nth, false);
    sqlite3_exec(db, work, NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    assert_int_equal(host_int(db, "SELECT count(*) FROM msg_signals"),
                     host_int(db, "SELECT count(*) FROM msg_jobs WHERE state = 'ready'"));
    host_close(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

static void a_failed_allocation_deletes_a_signal_only_with_its_outcome(void **state) {
  (void)state;
  long before = fail_alloc_live();
  sqlite3 *db = host_open_static(":memory:");
  host_run(db, "INSERT INTO msg_jobs(topic) VALUES ('t');"
               "CREATE TABLE job AS SELECT id, token FROM msg_claim('t');"
               "INSERT INTO msg_steps(id, token, name) SELECT *, 'signal:go:outcome' FROM job;"
               "SELECT msg_signal(id, 'go', 'wrong'), msg_reject(id, 'no', token) FROM job");
  assert_int_equal(host_int(db, "SELECT msg_signal(id, 'go', 'right') FROM job"), 0);
  for (int64_t nth = 1, left = 1; left > 0; nth++) {
    fail_alloc_arm((long)nth, false);
    sqlite3_exec(db, "DELETE FROM msg_signals", NULL, NULL, NULL);
    const bool fired = fail_alloc_disarm();
    left = host_int(db, "SELECT count(*) FROM msg_signals");
    assert_int_equal(host_int(db, "SELECT count(*) FROM msg_steps"), left);
    assert_true(fired || left == 0);
  }
  host_close(db);
  assert_int_equal(fail_alloc_live(), before);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_failed_allocation_keeps_a_step_with_its_rows),
      cmocka_unit_test(a_failed_allocation_loses_no_wake_up),
      cmocka_unit_test(a_failed_allocation_deletes_a_signal_only_with_its_outcome),
  };
  fail_alloc_install_sqlite();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
