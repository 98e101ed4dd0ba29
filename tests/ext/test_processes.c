/* Two worker processes share one WAL file, and one of them is killed in the middle of a job. Leases
 * and waits last an hour, so only the death of its owner can return that job. */
#include <stdio.h>

#include "support/child.h"
#include "support/host.h"
#include "support/timing.h"

enum { JOBS = 20, FATAL_JOB = 5 };

static sqlite3 *open_worker(const char *path) {
  sqlite3 *db = host_plain(path, 0);
  host_run(db, "PRAGMA busy_timeout = 60000; PRAGMA synchronous = normal");
  host_load(db);
  host_run(db, "SELECT msg_open('local', '{\"busy_timeout_ms\": 60000}')");
  host_run(db, "CREATE TEMP TABLE job(id, token, value, attempts)");
  return db;
}

/* Waits for a job, and returns its value. The table `job` then has its row. */
static int64_t claim(sqlite3 *db) {
  host_run(db, "DELETE FROM job; INSERT INTO job"
               " SELECT id, token, value, attempts FROM msg_claim('orders', 1, '1h', '1h')");
  return host_int(db, "SELECT value FROM job");
}

static void begin_job(sqlite3 *db, const char *worker) {
  host_run(db,
           "BEGIN IMMEDIATE; INSERT INTO done SELECT value, attempts, '%s' FROM job;"
           "INSERT INTO msg_acks(id, token) SELECT id, token FROM job",
           worker);
}

/* Creates the file that tells the others that the victim holds its last job, and then sleeps. */
static int hang(const char *path) {
  char name[160];
  snprintf(name, sizeof name, "%s-hangs", path);
  FILE *file = fopen(name, "w");
  if (!file || fclose(file) != 0)
    return 1;
  host_sleep_ms(120000); /* The limit only ends this process when the test has failed. */
  return 2;
}

static sqlite3 *work_until_the_fatal_job(const char *path) {
  sqlite3 *db = open_worker(path);
  while (claim(db) != FATAL_JOB) {
    begin_job(db, "victim");
    host_run(db, "COMMIT");
  }
  return db;
}

static int hang_with_a_claim(void *path) {
  work_until_the_fatal_job(path);
  return hang(path);
}

static int hang_in_a_transaction(void *path) {
  sqlite3 *db = work_until_the_fatal_job(path);
  begin_job(db, "victim");
  /* The uncommitted pages are now in the WAL file. */
  return sqlite3_db_cacheflush(db) == SQLITE_OK ? hang(path) : 3;
}

static int survive(void *path) {
  sqlite3 *db = open_worker(path);
  assert_eventually(host_exists(path, "-hangs"));
  while (host_int(db, "SELECT count(*) FROM done") < JOBS) {
    claim(db);
    begin_job(db, "survivor");
    host_run(db, "COMMIT");
  }
  host_close(db);
  return 0;
}

static child_process survivor;

static int end_survivor(void **state) {
  (void)state;
  if (survivor)
    child_kill(survivor);
  return 0;
}

/* The victim is killed when that many jobs are done. */
static void check_kill(int (*work_and_hang)(void *), int done_before) {
  const char *path = host_path();
  sqlite3 *db = host_open(path);
  host_run(db, "PRAGMA journal_mode = wal; CREATE TABLE done(value, attempts, worker)");
  host_run(db,
           "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < %d)"
           " INSERT INTO msg_jobs(topic, value) SELECT 'orders', i FROM n",
           JOBS);
  host_close(db);

  child_process victim = child_start(work_and_hang, path);
  survivor = child_start(survive, path);
  /* This connection does not have the extension, so it cannot be the one that returns the job. */
  db = host_plain(path, 0);
  host_run(db, "PRAGMA busy_timeout = 60000");
  assert_eventually(host_exists(path, "-hangs"));
  assert_eventually(host_int(db, "SELECT count(*) FROM done") >= done_before);
  host_sleep_ms(300); /* The survivor has time to begin its wait, or to steal the job. */
  assert_int_equal(host_int(db, "SELECT count(*) FROM done"), done_before);

  child_kill(victim);
  assert_eventually(host_int(db, "SELECT count(*) FROM done") >= JOBS);
  int status = child_wait(survivor);
  survivor = 0;
  assert_int_equal(status, 0);

  assert_int_equal(host_int(db, "SELECT count(*) FROM done"), JOBS);
  assert_int_equal(host_int(db, "SELECT count(DISTINCT value) FROM done"), JOBS);
  assert_int_equal(host_int(db, "SELECT count(*) FROM done WHERE worker = 'victim'"),
                   FATAL_JOB - 1);
  assert_int_equal(host_int(db, "SELECT group_concat(value) FROM done WHERE attempts > 1"),
                   FATAL_JOB);
  assert_string_equal(host_text(db, "PRAGMA integrity_check"), "ok");
  host_load(db);
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_jobs"), 0);
  host_close(db);
}

static void a_waiting_worker_gets_the_job_of_a_killed_one(void **state) {
  (void)state;
  check_kill(hang_with_a_claim, JOBS - 1);
}

static void a_killed_transaction_is_undone_and_its_job_done_once(void **state) {
  (void)state;
  check_kill(hang_in_a_transaction, FATAL_JOB - 1);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test_teardown(a_waiting_worker_gets_the_job_of_a_killed_one, end_survivor),
      cmocka_unit_test_teardown(a_killed_transaction_is_undone_and_its_job_done_once, end_survivor),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
