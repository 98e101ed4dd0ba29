/* Concurrent dispatch with many threads, and its waits, for the sanitizers. */
#include "support/cmocka_compat.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/thread.h"
#include "support/host.h"

enum { SENDERS = 2, WORKERS = 2, EACH = 200, JOBS = SENDERS * EACH, PATIENCE_MS = 120000 };
enum { DEFAULT_TIMEOUT_MS = 5000 };

static atomic_int next_job, next_worker, finished, errors, runs[JOBS];

static sqlite3 *open_node(const char *path, int delay_ms, int max_bytes, int timeout_ms) {
  sqlite3 *db = host_open_static(path);
  sqlite3_busy_timeout(db, PATIENCE_MS);
  host_run(db,
           "SELECT msg_open('local', json_object('journal_mode', 'wal', 'dispatch', 'concurrent', "
           "'busy_timeout_ms', 60000, 'dispatch_delay_ms', %d, 'dispatch_max_bytes', %d, "
           "'write_timeout_ms', %d))",
           delay_ms, max_bytes, timeout_ms);
  return db;
}

static void expect(bool ok, const char *text) {
  if (!ok && errors++ == 0)
    print_error("%s\n", text);
}

static void send_jobs(void *db) {
  for (int i = 0; i < EACH; i++) {
    const char *id = host_text(db, "SELECT msg_enqueue('t', %d), msg_send('news', 0)", next_job++);
    expect(strlen(id) == 24, id);
    host_sleep_ms(i % 3);
  }
  expect(sqlite3_close(db) == SQLITE_OK, "close");
}

/* Every second worker acknowledges in a transaction, after a first attempt that it rolls back. */
static void work(void *db) {
  bool transactions = next_worker++ % 2;
  sqlite3_stmt *claim = NULL;
  sqlite3_prepare_v2(db, "SELECT id, value FROM msg_claim('t', 1, 600000, 20)", -1, &claim, NULL);
  for (int64_t end_ms = host_now_ms() + PATIENCE_MS;
       finished < JOBS && !errors && host_now_ms() < end_ms;) {
    char ack[64] = "";
    while (sqlite3_step(claim) == SQLITE_ROW) {
      (void)snprintf(ack, sizeof ack, "SELECT msg_ack('%s')", sqlite3_column_text(claim, 0));
      runs[sqlite3_column_int(claim, 1)]++;
    }
    int rc = sqlite3_reset(claim);
    expect(rc == SQLITE_OK, sqlite3_errmsg(db));
    for (int last = !transactions; ack[0] && last <= 1; last++) {
      if (transactions)
        host_text(db, "BEGIN IMMEDIATE");
      const char *acked = host_text(db, "%s", ack);
      expect(strcmp(acked, "1") == 0, acked);
      if (transactions)
        host_text(db, "%s", last ? "COMMIT" : "ROLLBACK");
      finished += last;
    }
  }
  sqlite3_finalize(claim);
  expect(sqlite3_close(db) == SQLITE_OK, "close");
}

static void every_message_arrives_once(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *listener = host_open_static(path), *dbs[SENDERS + WORKERS];
  msg_thread *threads[SENDERS + WORKERS];
  for (int i = 0; i < SENDERS + WORKERS; i++) {
    dbs[i] = open_node(path, 3, 10000, DEFAULT_TIMEOUT_MS);
    host_run(dbs[i], "SELECT msg_config('default_ttl_ms', 600000)");
  }
  sqlite3_busy_timeout(listener, PATIENCE_MS);
  host_run(listener, "SELECT msg_listen('news')");
  for (int i = 0; i < SENDERS + WORKERS; i++)
    assert_int_equal(
        msg_thread_start(&threads[i], "test", i < WORKERS ? work : send_jobs, dbs[i], NULL), 0);
  int64_t heard = 0;
  for (int64_t got = 1; got > 0 && heard < JOBS; heard += got)
    got = host_int(listener, "SELECT count(*) FROM msg_await('news', 30000, 50)");
  for (int i = 0; i < SENDERS + WORKERS; i++)
    msg_thread_join(threads[i]);
  assert_int_equal(errors, 0);
  assert_int_equal(heard, JOBS);
  for (int i = 0; i < JOBS; i++)
    assert_int_equal(runs[i], 1);
  assert_string_equal(host_text(listener, "SELECT msg_await('news', 0)"), "null");
  assert_int_equal(host_int(listener, "SELECT count(*) FROM msg_messages WHERE topic = 't'"), 0);
  host_close(listener);
  assert_false(host_exists(path, "-wal"));
}

static void a_locked_file_fills_the_buffer_and_loses_nothing(void **state) {
  not_on_windows("Concurrent dispatch has no buffer there.");
  (void)state;
  const char *path = host_path();
  sqlite3 *db = open_node(path, 0, 15000, 100), *locker = host_plain(path, 0);
  host_run(locker, "BEGIN IMMEDIATE");
  host_run(db, "SELECT msg_enqueue('t', zeroblob(10000))");
  host_fails(db, SQLITE_BUSY, "not stored yet", "SELECT msg_enqueue('t', zeroblob(10000))");
  host_fails(db, SQLITE_BUSY, "not stored yet", "SELECT msg_close()");
  host_close(locker);
  assert_int_equal(host_int(db, "SELECT msg_flush(%d)", PATIENCE_MS), 0);
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_messages"), 1);
  host_close(db);
}

static void a_body_leaves_memory_once_it_is_stored(void **state) {
  not_on_windows("Concurrent dispatch has no buffer there.");
  (void)state;
  enum { BODY = 4000000 };
  sqlite3 *db = open_node(host_path(), 60000, 2 * BODY, DEFAULT_TIMEOUT_MS);
  host_run(db, "SELECT msg_enqueue('t', zeroblob(%d)), msg_flush()", BODY); /* Fills the caches. */
  host_run(db, "SELECT msg_enqueue('t', zeroblob(%d))", BODY);
  int64_t buffered = sqlite3_memory_used();
  assert_int_equal(host_int(db, "SELECT msg_flush()"), 0);
  assert_true(sqlite3_memory_used() < buffered - BODY / 2);
  host_close(db);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(every_message_arrives_once),
      cmocka_unit_test(a_locked_file_fills_the_buffer_and_loses_nothing),
      cmocka_unit_test(a_body_leaves_memory_once_it_is_stored),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
