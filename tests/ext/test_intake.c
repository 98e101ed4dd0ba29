/* test_intake.c - the cost of moving an intake table's rows, and failures at every point of it. */
/* test-labels: slow */
#include "support/cmocka_compat.h"

#include "support/fail_alloc.h"
#include "support/host.h"
#include "support/planned_clock.h"

static const char CLAIM[] = "SELECT count(*) FROM msg_claim('none')";

/* The connection that moves the rows is private, so an automatic extension observes all of them. */
static struct {
  long steps, deletes, largest_batch, statements_until_interrupt;
  sqlite3 *host, *deleter;
} seen;

static int count_step(void *arg) {
  (void)arg;
  seen.steps++;
  return 0;
}

static void count_delete(void *arg, int op, const char *schema, const char *table,
                         sqlite3_int64 id) {
  (void)schema, (void)id;
  if (op == SQLITE_DELETE && sqlite3_stricmp(table, "outgoing") == 0) {
    seen.deletes++;
    seen.deleter = arg;
  }
}

/* The extension's own connections have a commit hook already, so this follows each statement. */
static void count_commit(sqlite3 *db) {
  if (!sqlite3_get_autocommit(db) || seen.deleter != db)
    return;
  if (seen.deletes > seen.largest_batch)
    seen.largest_batch = seen.deletes;
  seen.deletes = 0;
}

static int after_statement(unsigned event, void *arg, void *stmt, void *sql) {
  (void)event, (void)arg, (void)sql;
  count_commit(sqlite3_db_handle(stmt));
  if (--seen.statements_until_interrupt == 0)
    sqlite3_interrupt(seen.host);
  return 0;
}

static int observe(sqlite3 *db, char **error, const void *api) {
  (void)error, (void)api;
  sqlite3_progress_handler(db, 1, count_step, NULL);
  sqlite3_update_hook(db, count_delete, db);
  sqlite3_trace_v2(db, SQLITE_TRACE_PROFILE, after_statement, NULL);
  return SQLITE_OK;
}

static int install(void **state) {
  (void)state;
  fail_alloc_install_sqlite();
  return sqlite3_auto_extension((void (*)(void))observe);
}

static sqlite3 *start(void) {
  sqlite3 *db = host_open_static(host_path());
  host_run(db, "PRAGMA synchronous = OFF; PRAGMA journal_mode = wal;"
               "CREATE TABLE outgoing(id INTEGER PRIMARY KEY, topic, value, options, error);"
               "SELECT msg_open('local', '{\"intake\": \"outgoing\"}');"
               "INSERT INTO msg_policies(topic, high_water) VALUES ('full', 1)");
  return db;
}

static void insert(sqlite3 *db, const char *topic, int n) {
  host_run(db,
           "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d)"
           " INSERT INTO outgoing(topic, value) SELECT '%s', i FROM n",
           n, topic);
}

/* --- cost ---------------------------------------------------------------------------------- */

static long steps_to_move(int n) {
  sqlite3 *db = start();
  insert(db, "t", n);
  seen.steps = seen.deletes = seen.largest_batch = 0;
  host_run(db, CLAIM);
  long steps = seen.steps;
  assert_int_equal(seen.largest_batch, 250);
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_jobs"), n);
  host_close(db);
  return steps;
}

static void a_backlog_moves_in_bounded_batches_at_linear_cost(void **state) {
  (void)state;
  assert_true(steps_to_move(2000) < 5 * steps_to_move(500));
}

/* The clock stands still, so no look after the first is due to begin a new scan. */
static void rows_that_stay_are_not_read_by_every_look(void **state) {
  enum { ROWS = 20000 };
  (void)state;
  sqlite3 *db = start();
  insert(db, "t", ROWS / 2);
  host_run(db, "UPDATE outgoing SET error = 'bad'");
  insert(db, "full", ROWS / 2);
  planned_clock_start();
  for (int i = 0; i < 20; i++) {
    seen.steps = 0;
    host_run(db, "SELECT msg_ack(id) FROM msg_claim('full')");
    assert_true(i == 0 || seen.steps < ROWS / 4);
  }
  planned_clock_stop();
  assert_int_equal(host_int(db, "SELECT count(*) FROM outgoing"), ROWS - 20);
  host_close(db);
}

/* --- failures ------------------------------------------------------------------------------ */

static sqlite3 *start_with_rows(void) {
  sqlite3 *db = start();
  host_run(db, "INSERT INTO outgoing(topic, value, options) VALUES ('t', 1, '{\"key\": \"k\"}'),"
               " ('t', 2, '{'), ('full', 3, NULL), ('full', 4, NULL), ('t', '5', 'null')");
  return db;
}

static void finish(sqlite3 *db) {
  if (!sqlite3_get_autocommit(db))
    host_run(db, "ROLLBACK");
  host_run(db, CLAIM);
  assert_string_equal(
      host_text(db, "SELECT group_concat(value) FROM (SELECT value FROM msg_jobs ORDER BY id)"),
      "1,3,5");
  assert_string_equal(
      host_text(db,
                "SELECT group_concat(value || ifnull(error LIKE '%%JSON%%', '')) FROM outgoing"),
      "21,4");
  host_close(db);
}

static const char *const CALLS[] = {CLAIM, "BEGIN IMMEDIATE; SELECT msg_claim('none'); COMMIT",
                                    "SELECT advice FROM msg_doctor WHERE item LIKE '%intake%'"};

static void an_interrupt_after_any_statement(void **state) {
  slow_with_tsan();
  (void)state;
  for (long nth = 1, left = 0; left <= 0; nth += scaled_step(3)) {
    seen.host = start_with_rows();
    seen.statements_until_interrupt = nth;
    int rc = sqlite3_exec(seen.host, CLAIM, NULL, NULL, NULL);
    left = seen.statements_until_interrupt;
    seen.statements_until_interrupt = 0;
    if (rc != SQLITE_OK && rc != SQLITE_INTERRUPT)
      fail_msg("statement %ld: %s", nth, sqlite3_errmsg(seen.host));
    finish(seen.host);
  }
}

static bool fail_allocation(const char *sql, long nth, bool for_good) {
  long before = fail_alloc_live();
  sqlite3 *db = start_with_rows();
  fail_alloc_arm(nth, for_good);
  int rc = sqlite3_exec(db, sql, NULL, NULL, NULL);
  bool fired = fail_alloc_disarm();
  if (rc != SQLITE_OK && rc != SQLITE_NOMEM && sqlite3_extended_errcode(db) != SQLITE_IOERR_NOMEM)
    fail_msg("%s, allocation %ld: %s", sql, nth, sqlite3_errmsg(db));
  finish(db);
  assert_int_equal(fail_alloc_live(), before);
  return fired;
}

static void a_failed_allocation(void **state) {
  slow_with_tsan();
  (void)state;
  finish(start_with_rows()); /* Some memory is allocated once for the process. */
  for (size_t i = 0; i < sizeof CALLS / sizeof CALLS[0]; i++)
    for (long nth = 1; fail_allocation(CALLS[i], nth, nth % 2); nth += scaled_step(61))
      ;
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_backlog_moves_in_bounded_batches_at_linear_cost),
      cmocka_unit_test(rows_that_stay_are_not_read_by_every_look),
      cmocka_unit_test(an_interrupt_after_any_statement),
      cmocka_unit_test(a_failed_allocation),
  };
  return cmocka_run_group_tests(tests, install, NULL);
}
