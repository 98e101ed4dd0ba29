/* test_work.c - a worker that is interrupted or runs out of memory at any point loses nothing. */
#include "support/cmocka_compat.h"

#include <string.h>

#include "base/thread.h"
#include "support/fail_alloc.h"
#include "support/host.h"
#include "support/timing.h"

static const char SETUP[] =
    "PRAGMA synchronous = OFF; CREATE TABLE done(value CHECK (value <> 2)); SELECT msg_open();"
    "INSERT INTO msg_jobs(topic, value, max_attempts) VALUES ('t', 1, 9), ('t', 2, 1), ('t', 3, 9)";
static const char SERVE[] = "SELECT msg_serve('t', 'INSERT INTO done VALUES (:value) RETURNING 7',"
                            " '{\"batch\": 2, \"idle_ms\": 0}')";

static const char SERVE_WITH_RUN[] =
    "SELECT msg_serve('t', 'INSERT INTO done VALUES (:result) RETURNING 7',"
    " '{\"run\": \"SELECT :value\", \"on_error\": \"SELECT :error\", \"idle_ms\": 0}')";

static void finish(sqlite3 *db) {
  assert_true(sqlite3_get_autocommit(db));
  host_run(db, SERVE);
  assert_string_equal(
      host_text(db, "SELECT group_concat(value) FROM (SELECT * FROM done ORDER BY 1)"), "1,3");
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
  slow_with_tsan();
  for (int nth = 1, countdown = 0; countdown <= 0; nth += scaled_step(1)) {
    sqlite3 *db = host_open_static(nth % 5 ? ":memory:" : host_path());
    host_run(db, SETUP);
    countdown = nth;
    sqlite3_trace_v2(db, SQLITE_TRACE_PROFILE, interrupt_at_zero, &countdown);
    int rc = sqlite3_exec(db, *state, NULL, NULL, NULL);
    if (rc != SQLITE_OK && rc != SQLITE_INTERRUPT)
      fail_msg("statement %d: %s", nth, sqlite3_errmsg(db));
    sqlite3_trace_v2(db, 0, NULL, NULL);
    assert_int_equal(sqlite3_txn_state(db, NULL), SQLITE_TXN_NONE);
    finish(db);
  }
}

static void a_failed_allocation(void **state) {
  slow_with_tsan();
  bool fired = true;
  for (long nth = 1; fired; nth += scaled_step(23)) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    host_run(db, SETUP);
    fail_alloc_arm(nth, false);
    sqlite3_exec(db, *state, NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    assert_true(sqlite3_get_autocommit(db));
    host_run(db, "SELECT msg_open(); DELETE FROM msg_locks"); /* as if the leases had ended */
    finish(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

/* The worker claims the last two jobs of this group with the acknowledgement of the one before. */
static const char GROUP[] =
    "PRAGMA synchronous = OFF; CREATE TABLE done(value); SELECT msg_open(); INSERT INTO"
    " msg_jobs(topic, value, \"group\") SELECT 't', value, 'g' FROM json_each('[1, 2, 3, 4]')";

static void a_failed_allocation_in_a_group(void **) {
  static const char work[] =
      "SELECT msg_work('t', 'INSERT INTO done VALUES (:value)', '{\"idle_ms\": 0}')";
  slow_with_tsan();
  bool fired = true;
  for (long nth = 1; fired; nth += scaled_step(7)) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    host_run(db, GROUP);
    fail_alloc_arm(nth, false);
    sqlite3_exec(db, work, NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    assert_true(sqlite3_get_autocommit(db));
    host_run(db, "SELECT msg_open(); DELETE FROM msg_locks"); /* This ends the leases. */
    host_run(db, work);
    assert_string_equal(host_text(db, "SELECT group_concat(value) FROM done"), "1,2,3,4");
    assert_int_equal(host_int(db, "SELECT count(*) FROM msg_jobs"), 0);
    host_close(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

/* fail_with(code, text) fails with that code. A NULL text stands for the code's standard text. */
static void fail_with(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  (void)argc;
  if (sqlite3_value_type(argv[1]) == SQLITE_TEXT)
    sqlite3_result_error(ctx, (const char *)sqlite3_value_text(argv[1]), -1);
  sqlite3_result_error_code(ctx, sqlite3_value_int(argv[0]));
}

/* Job 2 of three fails. If that stops the worker, a restarted one must still reach job 3. */
static void check_failure(sqlite3 *db, int code, const char *text, bool stops) {
  host_run(db,
           "DELETE FROM done; DELETE FROM msg_jobs; INSERT INTO msg_jobs(topic, value, deliver_at,"
           " max_attempts) VALUES ('t', 1, 1, 1), ('t', 2, 1, 1), ('t', 3, 1, 1)");
  char *work = sqlite3_mprintf(
      "SELECT msg_work('t', 'INSERT INTO done VALUES (:value); SELECT fail_with(%d, %q)"
      " WHERE :value = 2', '{\"batch\": %d, \"idle_ms\": 0}')",
      code, text, code == SQLITE_NOMEM ? 1 : 3);
  for (int start = 0; start < (stops ? 2 : 1); start++)
    if ((sqlite3_exec(db, work, NULL, NULL, NULL) != SQLITE_OK) != stops)
      fail_msg("code %d with text %s: %s", code, text, sqlite3_errmsg(db));
  sqlite3_free(work);
  assert_string_equal(host_text(db, "SELECT group_concat(value) FROM done"), "1,3");
  assert_string_equal(
      host_text(db, "SELECT group_concat(value || state || attempts) FROM msg_jobs"),
      stops ? "2ready0" : "2dead1");
}

static void no_result_code_blocks_a_topic(void **state) {
  (void)state;
  sqlite3 *db = host_open_static(":memory:");
  sqlite3_create_function(db, "fail_with", 2, SQLITE_UTF8, NULL, fail_with, NULL, NULL);
  host_run(db, "CREATE TABLE done(value)");
  for (int code = SQLITE_ERROR; code <= SQLITE_WARNING; code++) {
    if (code == SQLITE_INTERRUPT)
      continue;
    bool of_file = code == SQLITE_READONLY || code == SQLITE_IOERR || code == SQLITE_CORRUPT ||
                   code == SQLITE_FULL || code == SQLITE_CANTOPEN || code == SQLITE_NOTADB;
    check_failure(db, code, "NULL", of_file || code == SQLITE_NOMEM);
    check_failure(db, code, "'bad input'", code == SQLITE_NOMEM);
  }
  check_failure(db, SQLITE_CORRUPT_VTAB, "NULL", false);
  check_failure(db, SQLITE_CORRUPT_INDEX, "NULL", false);
  check_failure(db, SQLITE_CORRUPT_SEQUENCE, "NULL", false);
  check_failure(db, SQLITE_IOERR_WRITE, "NULL", true);
  check_failure(db, SQLITE_FULL, "'msg: IO: send: the disk is full'", true);
  host_close(db);
}

/* Like FTS5, this table writes only when a savepoint or the transaction ends. It refuses a 2. */
static bool bad_row_pending;

static int late_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                        sqlite3_vtab **out, char **error) {
  static sqlite3_vtab table;
  (void)aux, (void)argc, (void)argv, (void)error;
  *out = &table;
  return sqlite3_declare_vtab(db, "CREATE TABLE x(value)");
}

static int late_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  (void)table, (void)argc;
  *rowid = sqlite3_value_int(argv[2]);
  bad_row_pending |= *rowid == 2;
  return SQLITE_OK;
}

static int late_discard(sqlite3_vtab *table) {
  (void)table;
  bad_row_pending = false;
  return SQLITE_OK;
}

static int late_sync(sqlite3_vtab *table) {
  (void)table;
  return bad_row_pending ? SQLITE_CORRUPT_VTAB : SQLITE_OK;
}

static int late_release(sqlite3_vtab *table, int savepoint) {
  (void)savepoint;
  return late_sync(table);
}

static void a_table_that_fails_after_the_statement_fails_that_job(void **state) {
  (void)state;
  for (int version = 1; version <= 2; version++) { /* Version 1 has no savepoints. */
    const sqlite3_module late = {.iVersion = version,
                                 .xConnect = late_connect,
                                 .xDisconnect = late_discard,
                                 .xUpdate = late_update,
                                 .xBegin = late_discard,
                                 .xSync = late_sync,
                                 .xRollback = late_discard,
                                 .xSavepoint = late_release,
                                 .xRelease = late_release};
    sqlite3 *db = host_open_static(":memory:");
    sqlite3_create_module(db, "late", &late, NULL);
    host_run(db, SETUP);
    assert_int_equal(host_int(db, "SELECT msg_work('t', 'INSERT INTO late VALUES (:value)',"
                                  " '{\"batch\": 3, \"idle_ms\": 0}')"),
                     2);
    assert_string_equal(host_text(db, "SELECT group_concat(value || state) FROM msg_jobs"),
                        "2dead");
    host_close(db);
  }
}

static bool pauses_after_a_write(sqlite3 *db, sqlite3 *app) {
  host_run(app, "INSERT INTO done VALUES (0); DELETE FROM done");
  return host_int(db, "SELECT msg_yield_ms(500)") > 0;
}

static void a_busy_worker_pauses_beside_another_writer(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *db = host_open_static(path);
  host_run(db, SETUP);
  sqlite3 *app = host_open_static(path);
  host_run(app, "PRAGMA synchronous = OFF");
  assert_eventually(pauses_after_a_write(db, app));
  host_close(app);
  finish(db);
}

static void work_until_woken(void *db) {
  sqlite3_exec(db,
               "SELECT msg_work('t', 'INSERT INTO done VALUES (:result)',"
               " '{\"run\": \"SELECT :value * 10\"}')",
               NULL, NULL, NULL);
}

static void another_thread_stops_a_worker_with_run(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *db = host_open_static(path);
  host_run(db, "PRAGMA journal_mode = WAL");
  host_run(db, SETUP);
  sqlite3 *app = host_open_static(path);
  char *wake = sqlite3_mprintf("SELECT msg_wake(%d)",
                               (int)host_int(db, "SELECT msg_connection_state() ->> 'serial'"));
  msg_thread *worker;
  assert_int_equal(msg_thread_start(&worker, "worker", work_until_woken, db, NULL), MSG_OK);
  assert_eventually(host_int(app, "SELECT count(*) FROM done") == 3);
  assert_int_equal(host_int(app, wake), 1);
  msg_thread_join(worker);
  assert_int_equal(sqlite3_errcode(db), SQLITE_OK);
  assert_int_equal(host_int(app, "SELECT count(*) FROM msg_jobs"), 0);
  sqlite3_free(wake);
  host_close(app);
  host_close(db);
}

static void lock_file(sqlite3_context *context, int count, sqlite3_value **arguments) {
  (void)count, (void)arguments;
  host_run(sqlite3_user_data(context), "BEGIN IMMEDIATE");
}

static int unlock_after_run(unsigned event, void *app, void *stmt, void *time) {
  (void)event, (void)time;
  const char *sql = sqlite3_sql(stmt);
  if (sql && strstr(sql, "SELECT lock_file()") == sql)
    host_run(app, "COMMIT");
  return 0;
}

static void the_worker_makes_a_rejection_that_met_a_lock(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *db = host_open_static(path), *app = host_open_static(path);
  sqlite3_busy_timeout(db, 1);
  sqlite3_busy_timeout(app, 60000);
  host_run(db, "PRAGMA journal_mode = WAL; SELECT msg_open('local', '{\"busy_timeout_ms\": 100}');"
               "SELECT msg_enqueue('t', 'why')");
  sqlite3_create_function(db, "lock_file", 0, SQLITE_UTF8, app, lock_file, NULL, NULL);
  sqlite3_trace_v2(db, SQLITE_TRACE_PROFILE, unlock_after_run, app);
  host_run(db, "SELECT msg_work('t', NULL, json_object('max', 1, 'on_error', 'SELECT :error',"
               " 'run', 'SELECT lock_file(), msg_reject(:id, :value, :token, :topic)'))");
  assert_string_equal(host_text(db, "SELECT state || ' ' || reason FROM msg_jobs"), "dead why");
  host_close(db);
  host_close(app);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test_prestate(an_interrupt_after_any_statement, (void *)SERVE),
      cmocka_unit_test_prestate(an_interrupt_after_any_statement, (void *)SERVE_WITH_RUN),
      cmocka_unit_test_prestate(a_failed_allocation, (void *)SERVE),
      cmocka_unit_test_prestate(a_failed_allocation, (void *)SERVE_WITH_RUN),
      cmocka_unit_test(a_failed_allocation_in_a_group),
      cmocka_unit_test(another_thread_stops_a_worker_with_run),
      cmocka_unit_test(the_worker_makes_a_rejection_that_met_a_lock),
      cmocka_unit_test(a_busy_worker_pauses_beside_another_writer),
      cmocka_unit_test(no_result_code_blocks_a_topic),
      cmocka_unit_test(a_table_that_fails_after_the_statement_fails_that_job),
  };
  fail_alloc_install_sqlite();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
