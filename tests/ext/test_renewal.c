/* test_renewal.c - the renewal thread beside workers that settle, roll back, poll and close. */
#include "support/cmocka_compat.h"

#include <stdatomic.h>
#include <stdio.h>

#include "base/thread.h"
#include "support/fail_alloc.h"
#include "support/host.h"
#include "support/timing.h"

static const char CLAIM[] = "DROP TABLE IF EXISTS temp.job; CREATE TEMP TABLE job AS"
                            " SELECT id, token FROM msg_claim('t', 3, 30) WHERE renew = 1";
static const char EXTENDED[] = "SELECT value FROM msg_stats WHERE name = 'extended'";

static sqlite3 *open_worker(const char *path) {
  sqlite3 *db = host_open_node(path, "worker");
  sqlite3_busy_timeout(db, 60000);
  host_run(db, "PRAGMA synchronous = OFF");
  return db;
}

static void await_renewal(sqlite3 *db) {
  int64_t before = host_int(db, EXTENDED);
  assert_eventually(host_int(db, EXTENDED) > before);
}

static void connections_of_one_node_come_and_go(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *other = open_worker(path);
  host_run(other, "PRAGMA journal_mode = wal");
  for (int round = 0; round < 10; round++) {
    sqlite3 *db = open_worker(path);
    char ask[128];
    host_run(db, "INSERT INTO msg_jobs(topic) VALUES ('t'), ('t'), ('t')");
    host_run(db, CLAIM);
    await_renewal(db);
    (void)snprintf(
        ask, sizeof ask, "%s",
        host_text(db,
                  "SELECT printf('SELECT msg_claim_state(%%Q, %%Q)', id, token) FROM job LIMIT 1"));
    host_run(db, "BEGIN IMMEDIATE; INSERT INTO msg_acks(id, token) SELECT id, token FROM job");
    assert_string_equal(host_text(other, "%s", ask), "held");
    host_run(db, "ROLLBACK");
    await_renewal(db);
    if (round % 2)
      host_run(db, "INSERT INTO msg_acks(id, token) SELECT id, token FROM job");
    host_close(db);
    host_run(other, "DELETE FROM msg_jobs");
    assert_string_equal(host_text(other, "%s", ask), "lost");
  }
  host_close(other);
}

/* The worker starts jobs while the thread releases them. Exactly one of the two gets each job. */
static void a_job_behind_a_hung_one_is_either_started_or_released(void **state) {
  (void)state;
  sqlite3 *db = open_worker(host_path());
  host_run(db, "PRAGMA journal_mode = wal; INSERT INTO msg_jobs(topic) VALUES ('hung');"
               "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 300)"
               " INSERT INTO msg_jobs(topic) SELECT 't' FROM n");
  host_run(db, "CREATE TEMP TABLE job(id, token, started)");
  host_run(db, "SELECT msg_claim_timeout(id, token, 1) FROM msg_claim('hung') WHERE renew = 1");
  host_run(db, "INSERT INTO job SELECT id, token, 0"
               " FROM msg_claim('t', 300, 150) WHERE renew = 1 AND release_on_hang = 1");
  int64_t started = 0;
  for (int row = 1; row <= 30; row++) {
    started += host_int(db,
                        "UPDATE job SET started = msg_claim_timeout(id, token, '1h')"
                        " WHERE rowid = %d RETURNING started",
                        row);
    host_sleep_ms(3);
  }
  assert_eventually(host_int(db, "SELECT count(*) FROM msg_jobs WHERE topic = 't'"
                                 " AND state = 'ready' AND attempts = 0") == 300 - started);
  assert_int_equal(host_int(db, "SELECT count(*) FROM job"
                                " WHERE msg_claim_state(id, token) = iif(started, 'held', 'lost')"),
                   300);
  assert_int_equal(host_int(db, "SELECT sum(msg_claim_timeout(id, token, '1h')) FROM job"),
                   started);
  host_close(db);
}

static sqlite3 *open_reporter(const char *path, int flags) {
  sqlite3 *db = host_plain(path, SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | flags);
  host_load(db);
  sqlite3_busy_timeout(db, 60000);
  host_run(db, "PRAGMA journal_mode = wal; PRAGMA synchronous = OFF;"
               "CREATE TABLE IF NOT EXISTS done(n); INSERT INTO msg_jobs(topic) VALUES ('t')");
  return db;
}

/* Each transaction reads before it writes, so any write of the thread would fail it. */
static void progress_never_fails_a_transaction(void **state) {
  static const int MODES[] = {SQLITE_OPEN_FULLMUTEX, SQLITE_OPEN_NOMUTEX};
  (void)state;
  for (size_t i = 0; i < sizeof MODES / sizeof *MODES; i++) {
    sqlite3 *db = open_reporter(host_path(), MODES[i]);
    char id[32], token[32];
    (void)snprintf(id, sizeof id, "%s",
                   host_text(db, "SELECT id FROM msg_claim('t', 1, '1h') WHERE renew = 1"));
    (void)snprintf(token, sizeof token, "%s", host_text(db, "SELECT token FROM msg_locks"));
    int64_t end_ms = host_now_ms() + 60000;
    for (int n = 0; host_int(db, EXTENDED) < 2; n++) {
      assert_true(host_now_ms() < end_ms);
      assert_int_equal(host_int(db, "SELECT msg_progress('%s', '%s', %d)", id, token, n), 1);
      host_run(db, "BEGIN; SELECT count(*) FROM done");
      host_sleep_ms(n % 3);
      host_run(db, "INSERT INTO done VALUES (1); COMMIT");
    }
    assert_true(host_int(db, "SELECT msg_status('%s') ->> 'progress'", id) > 0);
    host_close(db);
  }
}

/* The sqlite3 shell has no mutex, and reports like this. */
static void a_statement_that_reads_temp_can_report(void **state) {
  (void)state;
  sqlite3 *db = open_reporter(host_path(), SQLITE_OPEN_NOMUTEX);
  host_run(db, "CREATE TEMP TABLE job AS SELECT id, token FROM msg_claim('t') WHERE renew = 1");
  assert_int_equal(host_int(db, "SELECT msg_progress(id, token, 50) FROM job"), 1);
  assert_int_equal(host_int(db, "SELECT msg_status(id) ->> 'progress' FROM job"), 50);
  /* The thread finds this value due first, and must leave it due for the next call. */
  host_run(db, "SELECT msg_progress(id, token, 60) FROM job");
  host_sleep_ms(1200);
  host_run(db, "SELECT msg_claim_state(id, token) FROM job");
  assert_int_equal(host_int(db, "SELECT msg_status(id) ->> 'progress' FROM job"), 60);
  host_close(db);
}

static void connections_close_while_their_progress_is_due(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *owner = open_reporter(path, 0);
  for (int round = 0; round < 20; round++) {
    sqlite3 *db = open_reporter(path, 0);
    const char *claim =
        host_text(round % 2 ? db : owner, "SELECT printf('%%Q, %%Q', id, token)"
                                          " FROM msg_claim('t', 1, '1h') WHERE renew = 1");
    assert_int_equal(host_int(db, "SELECT msg_progress(%s, %d)", claim, round % 2), 1);
    host_sleep_ms(round % 3);
    host_close(db);
  }
  assert_eventually(
      host_int(owner, "SELECT count(*) FROM msg_jobs WHERE msg_status(id) ->> 'progress' = 0") ==
      10);
  host_close(owner);
}

static void a_failed_allocation_loses_no_job(void **state) {
  slow_with_tsan();
  (void)state;
  bool fired = true;
  for (long nth = 1; fired; nth += scaled_step(3)) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    host_run(db, "CREATE TABLE done(id); INSERT INTO msg_jobs(topic) VALUES ('t'), ('t')");
    fail_alloc_arm(nth, false);
    sqlite3_exec(db,
                 "BEGIN; INSERT INTO done SELECT id FROM msg_claim('t', 2) WHERE renew = 1;"
                 "INSERT INTO msg_acks(id, action, error) SELECT id, 'reject', 'no' FROM done;"
                 "COMMIT",
                 NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    if (!sqlite3_get_autocommit(db))
      host_run(db, "ROLLBACK");
    assert_int_equal(
        host_int(db,
                 "SELECT count(*) FROM msg_jobs WHERE state = iif(id IN done, 'dead', 'ready')"),
        2);
    host_close(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

static void a_failed_allocation_never_misreports_a_completion(void **state) {
  slow_with_tsan();
  (void)state;
  bool fired = true;
  for (long nth = 1; fired; nth += scaled_step(2)) {
    long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    host_run(db, "INSERT INTO msg_jobs(topic) VALUES ('t');"
                 "CREATE TABLE job AS SELECT id, token FROM msg_claim('t') WHERE renew = 1");
    fail_alloc_arm(nth, false);
    sqlite3_exec(db,
                 "BEGIN; INSERT INTO msg_acks(id, token, action) SELECT *, 'complete' FROM job;"
                 "COMMIT",
                 NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    if (!sqlite3_get_autocommit(db))
      host_run(db, "ROLLBACK");
    bool is_done = host_int(db, "SELECT count(*) FROM msg_jobs") == 0;
    assert_string_equal(host_text(db, "SELECT quote(msg_completion_state(id, token, 1)) FROM job"),
                        is_done ? "'committed'" : "NULL");
    host_close(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

static void a_claim_that_has_timed_out_can_be_completed(void **state) {
  (void)state;
  sqlite3 *db = open_worker(host_path());
  host_run(db, "INSERT INTO msg_jobs(topic) VALUES ('t');"
               "CREATE TEMP TABLE job AS SELECT id, token FROM msg_claim('t', 1, '1h')"
               " WHERE renew = 1; SELECT msg_claim_timeout(id, token, '1m', '2m') FROM job");
  assert_string_equal(host_text(db, "SELECT msg_claim_state(id, token) FROM job"), "timed_out");
  host_run(db,
           "BEGIN; INSERT INTO msg_acks(id, token, action) SELECT *, 'complete' FROM job; COMMIT");
  assert_string_equal(host_text(db, "SELECT msg_completion_state(id, token, 1) FROM job"),
                      "committed");
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_jobs"), 0);
  host_close(db);
}

typedef struct watcher {
  sqlite3 *db;
  atomic_llong serial; /* The thread looks at this connection, until the number is negative. */
  atomic_llong seen;   /* It has last seen this one hold the write lock. */
} watcher;

static void watch(void *arg) {
  watcher *w = arg;
  sqlite3_stmt *stmt = NULL;
  sqlite3_prepare_v2(w->db, "SELECT msg_write_transaction(?)", -1, &stmt, NULL);
  for (long long serial; (serial = w->serial) > 0; sqlite3_reset(stmt)) {
    sqlite3_bind_int64(stmt, 1, serial);
    if (sqlite3_step(stmt) == SQLITE_ROW && sqlite3_column_int64(stmt, 0) > 0)
      w->seen = serial;
  }
  sqlite3_finalize(stmt);
}

static void connections_complete_and_close_while_a_thread_looks_at_them(void **state) {
  (void)state;
  const char *path = host_path();
  watcher w = {.db = open_reporter(path, 0), .serial = INT32_MAX};
  msg_thread *thread;
  assert_int_equal(msg_thread_start(&thread, "watcher", watch, &w, NULL), MSG_OK);
  for (int round = 0; round < 20; round++) {
    sqlite3 *db = open_reporter(path, SQLITE_OPEN_FULLMUTEX);
    w.serial = host_int(db, "SELECT msg_connection_state() ->> 'serial'");
    host_run(db, "CREATE TEMP TABLE job AS SELECT id, token FROM msg_claim('t') WHERE renew = 1;"
                 "BEGIN; INSERT INTO msg_acks(id, token, action) SELECT *, 'complete' FROM job");
    assert_eventually(w.seen == w.serial);
    host_run(db, "COMMIT");
    assert_string_equal(host_text(db, "SELECT msg_completion_state(id, token, 1) FROM job"),
                        "committed");
    host_close(db);
  }
  w.serial = -1;
  msg_thread_join(thread);
  host_close(w.db);
}

static void wake(void *arg) {
  watcher *w = arg;
  sqlite3_stmt *stmt = NULL;
  sqlite3_prepare_v2(w->db, "SELECT msg_wake(?)", -1, &stmt, NULL);
  for (long long serial; (serial = w->serial) > 0; sqlite3_reset(stmt)) {
    sqlite3_bind_int64(stmt, 1, serial);
    sqlite3_step(stmt);
  }
  sqlite3_finalize(stmt);
}

static void connections_wait_and_close_while_a_thread_wakes_them(void **state) {
  (void)state;
  const char *path = host_path();
  watcher w = {.db = open_reporter(path, 0), .serial = INT32_MAX};
  msg_thread *thread;
  assert_int_equal(msg_thread_start(&thread, "waker", wake, &w, NULL), MSG_OK);
  for (int round = 0; round < 20; round++) {
    sqlite3 *db = open_reporter(path, SQLITE_OPEN_NOMUTEX);
    w.serial = host_int(db, "SELECT msg_connection_state() ->> 'serial'");
    assert_int_equal(host_int(db, "SELECT msg_claim('none', 1, '1m', '1d') IS NULL"), 1);
    host_close(db);
  }
  w.serial = -1;
  msg_thread_join(thread);
  host_close(w.db);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_failed_allocation_loses_no_job),
      cmocka_unit_test(a_failed_allocation_never_misreports_a_completion),
      cmocka_unit_test(a_claim_that_has_timed_out_can_be_completed),
      cmocka_unit_test(connections_complete_and_close_while_a_thread_looks_at_them),
      cmocka_unit_test(connections_wait_and_close_while_a_thread_wakes_them),
      cmocka_unit_test(connections_of_one_node_come_and_go),
      cmocka_unit_test(a_job_behind_a_hung_one_is_either_started_or_released),
      cmocka_unit_test(progress_never_fails_a_transaction),
      cmocka_unit_test(a_statement_that_reads_temp_can_report),
      cmocka_unit_test(connections_close_while_their_progress_is_due),
  };
  fail_alloc_install_sqlite();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
