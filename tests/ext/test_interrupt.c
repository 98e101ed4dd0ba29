/* sqlite3_interrupt ends any wait within 100 ms; what was there stays. */
#include "support/cmocka_compat.h"

#include <pthread.h>
#include <string.h>

#include "support/host.h"
#include "support/planned_clock.h"
#include "support/timing.h"

static void interrupt(void *db) {
  sqlite3_interrupt(db);
}

/* The planned clock needs a connection from host_open_static. */
static void expect_interrupted(sqlite3 *db, const char *sql) {
  int autocommit = sqlite3_get_autocommit(db);
  planned_clock_start();
  planned_clock_alarm(60, interrupt, db);
  const char *result = host_text(db, "%s", sql);
  int64_t took_ms = planned_clock_stop();
  if (strncmp(result, "error 9: ", 9) != 0 || took_ms > 100)
    fail_msg("%s: %s after %lld ms", sql, result, (long long)took_ms);
  if (sqlite3_get_autocommit(db) != autocommit)
    fail_msg("%s: a transaction is left open, or closed", sql);
}

static const char *const WAITS[] = {
    "SELECT msg_await('news', 60000)",
    "SELECT * FROM msg_await('news', 60000, 10)",
    "SELECT msg_await(NULL, 60000)",
    "SELECT msg_claim('work', 1, 1000, 60000)",
    "SELECT * FROM msg_claim('work', 5, 1000, 60000)",
    "SELECT msg_request('ask', 1, 60000)",
    "SELECT * FROM msg_request('ask', 1, 60000)",
};
enum { WAIT_COUNT = sizeof WAITS / sizeof WAITS[0] };

static void any_wait(void **state) {
  static const char *const MODES[] = {"wal", "delete"};
  (void)state;
  for (int m = 0; m < 2; m++) {
    sqlite3 *db = host_open_static(host_path());
    host_run(db, "PRAGMA journal_mode = %s; SELECT msg_listen('news')", MODES[m]);
    for (int i = 0; i < WAIT_COUNT; i++)
      expect_interrupted(db, WAITS[i]);
    host_run(db, "SELECT msg_enqueue('work', 1)");
    assert_string_equal(host_text(db, "SELECT value FROM msg_claim('work')"), "1");
    host_close(db);
  }
}

static void a_wait_in_memory(void **state) {
  (void)state;
  sqlite3 *db = host_open_static(":memory:");
  for (int i = 0; i < 5; i++)
    expect_interrupted(db, WAITS[i]);
  host_close(db);
}

static void a_wait_inside_begin_keeps_the_transaction(void **state) {
  (void)state;
  sqlite3 *db = host_open_static(host_path());
  host_run(db, "PRAGMA journal_mode = wal; CREATE TEMP TABLE mine(x); SELECT msg_listen('news')");
  host_run(db, "BEGIN; INSERT INTO mine VALUES (1)");
  for (int i = 0; i < WAIT_COUNT; i++)
    expect_interrupted(db, WAITS[i]);
  assert_false(sqlite3_get_autocommit(db));
  host_run(db, "COMMIT");
  assert_int_equal(host_int(db, "SELECT count(*) FROM mine"), 1);
  host_close(db);
}

static void a_wait_for_a_lock(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *a = host_open_static(path), *b = host_plain(path, 0);
  host_run(a,
           "PRAGMA journal_mode = wal; SELECT msg_open('local', '{\"busy_timeout_ms\": 60000}')");
  host_run(b, "BEGIN IMMEDIATE");
  expect_interrupted(a, "SELECT msg_send('news', 1)");
  expect_interrupted(a, "SELECT msg_claim('work', 1, 1000, 60000)");
  host_run(b, "COMMIT");
  host_run(a, "SELECT msg_send('news', 1)");
  host_close(a);
  host_close(b);
}

/* --- at every step ------------------------------------------------------------------------- */

static struct {
  sqlite3 *db;
  int countdown; /* progress calls until the interrupt; 0: never */
} steps;

static int count_step(void *arg) {
  (void)arg;
  if (steps.countdown > 0 && --steps.countdown == 0)
    sqlite3_interrupt(steps.db);
  return 0;
}

/* The statement, interrupted at the nth step; false once there is no nth. */
static bool interrupt_at(sqlite3 *db, int n, const char *sql) {
  steps.db = db;
  steps.countdown = n;
  const char *result = host_text(db, "%s", sql);
  bool reached = steps.countdown == 0;
  steps.countdown = 0;
  if (strncmp(result, "error ", 6) == 0 && strncmp(result, "error 9: ", 9) != 0)
    fail_msg("%s, step %d: %s", sql, n, result);
  return reached;
}

/* Nothing stays open, nothing half done, and the connection goes on. */
static void every_step(void **state) {
  slow_with_tsan();
  static const char *const SQL[] = {
      "SELECT msg_send('news', 1)",
      "SELECT msg_await('news', 0)",
      "SELECT * FROM msg_await('news', 0, 10)",
      "SELECT msg_claim('work')",
      "SELECT * FROM msg_claim('work', 10)",
      "SELECT msg_ack(id, token) FROM msg_claim('work')",
      "SELECT msg_release('aaaaaaaaaaaaaaaaaaaaaaaa')",
      "SELECT msg_listen('more')",
      "SELECT msg_purge('work')",
      "INSERT INTO msg_messages(topic, value) VALUES ('news', 1), ('news', 2)",
      "SELECT count(*) FROM msg_messages",
  };
  (void)state;
  for (size_t i = 0; i < sizeof SQL / sizeof SQL[0]; i++) {
    bool more = true;
    for (int n = 1; more; n += scaled_step(1 + n / 20)) {
      sqlite3 *db = host_open(":memory:");
      host_run(db, "CREATE TEMP TABLE mine(x)");
      if (n % 2)
        host_run(db, "SELECT msg_listen('news'); SELECT msg_enqueue('work', 1,"
                     " '{\"id\": \"aaaaaaaaaaaaaaaaaaaaaaaa\"}')");
      sqlite3_progress_handler(db, 3, count_step, NULL);
      more = interrupt_at(db, n, SQL[i]);
      if (!sqlite3_get_autocommit(db))
        fail_msg("%s, step %d: a transaction is left open", SQL[i], n);
      host_run(db, "BEGIN; INSERT INTO mine VALUES (1)");
      interrupt_at(db, n, SQL[i]);
      host_run(db, sqlite3_get_autocommit(db) ? "SELECT 1" : "COMMIT");
      host_run(db, "SELECT msg_send('news', 1)");
      assert_true(sqlite3_get_autocommit(db));
      host_close(db);
    }
  }
}

static int count_check(void *arg, int action, const char *a, const char *b, const char *schema,
                       const char *trigger) {
  (void)action, (void)a, (void)b, (void)schema, (void)trigger;
  return count_step(arg);
}

/* The first verb makes the tables, and spends most of its time compiling statements. */
static void every_compilation(void **state) {
  (void)state;
  bool more = true;
  for (int n = 1; more; n += scaled_step(1 + n / 10)) {
    sqlite3 *db = host_open(":memory:");
    sqlite3_set_authorizer(db, count_check, NULL);
    more = interrupt_at(db, n, "SELECT msg_await('news', 0)");
    if (!sqlite3_get_autocommit(db))
      fail_msg("check %d: a transaction is left open", n);
    host_run(db, "SELECT msg_send('news', 1)");
    host_close(db);
  }
}

/* --- closing while another thread waits ---------------------------------------------------- */

static void *wait_long(void *arg) {
  return (void *)(intptr_t)strncmp(host_text(arg, "SELECT msg_await('news', 60000)"),
                                   "error 1: msg: ", 14);
}

/* SQLite refuses to close a connection in use; another connection's msg_close ends the shared
 * node. */
static void closing_a_shared_node_ends_its_waits(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *a = host_open(path), *b = host_open(path);
  pthread_t thread;
  void *differs;
  host_run(a, "PRAGMA journal_mode = wal; SELECT msg_open('local', '{\"sender_id\": \"me\"}')");
  host_run(b, "SELECT msg_open('local', '{\"sender_id\": \"me\"}')");
  pthread_create(&thread, NULL, wait_long, a);
  assert_eventually(host_int(b, "SELECT count(*) FROM msg_cursors WHERE waiters") == 1);
  int64_t begin_ms = host_now_ms();
  host_run(b, "SELECT msg_close()");
  pthread_join(thread, &differs);
  assert_null(differs);
  assert_true(host_now_ms() - begin_ms < WAKE_MS);
  host_close(a);
  host_close(b);
}

/* One thread waits on each of many connections; all are woken by one send. */
static void *wait_for_one(void *arg) {
  return (void *)(intptr_t)host_int(arg,
                                    "SELECT json_extract(msg_await('news', 20000), '$.value')");
}

static void many_threads(void **state) {
  enum { N = 8 };
  (void)state;
  const char *path = host_path();
  sqlite3 *db[N], *sender = host_open(path);
  pthread_t thread[N];
  host_run(sender, "PRAGMA journal_mode = wal; SELECT msg_open()");
  for (int i = 0; i < N; i++) {
    db[i] = host_open(path);
    host_run(db[i], "SELECT msg_listen('news')");
    pthread_create(&thread[i], NULL, wait_for_one, db[i]);
  }
  assert_eventually(host_int(sender, "SELECT sum(waiters) FROM msg_cursors") == N);
  host_run(sender, "SELECT msg_send('news', 42)");
  for (int i = 0; i < N; i++) {
    void *value;
    pthread_join(thread[i], &value);
    assert_int_equal((intptr_t)value, 42);
    host_close(db[i]);
  }
  host_close(sender);
  assert_false(host_exists(path, "-wal"));
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(any_wait),
      cmocka_unit_test(a_wait_in_memory),
      cmocka_unit_test(a_wait_inside_begin_keeps_the_transaction),
      cmocka_unit_test(a_wait_for_a_lock),
      cmocka_unit_test(every_step),
      cmocka_unit_test(every_compilation),
      cmocka_unit_test(closing_a_shared_node_ends_its_waits),
      cmocka_unit_test(many_threads),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
