/* The monitor's thread: it races with other samplers, reports failures and ends with its host. */
#include "support/cmocka_compat.h"

#include "model/tally.h"
#include "support/host.h"

static void await_true(sqlite3 *db, const char *sql) {
  int64_t deadline_ms = host_now_ms() + 30000;
  while (!host_int(db, "%s", sql)) {
    assert_true(host_now_ms() < deadline_ms);
    host_sleep_ms(10);
  }
}

static void racing_samplers_count_each_message_once(void **state) {
  const char *path = host_path();
  sqlite3 *a = host_open_node(path, "a"), *b = host_open_node(path, "b");
  (void)state;
  host_run(a, "SELECT msg_monitor(3600000), msg_monitor(10), msg_listen('t')");
  host_run(b, "SELECT msg_monitor(10)");
  for (int i = 0; i < 30; i++) {
    host_run(b, "SELECT msg_sample(), msg_send('t', 1, '{\"ttl_ms\": 1}')");
    host_sleep_ms(i % 15);
  }
  host_run(b, "SELECT msg_enqueue('x', 1); SELECT msg_reject(id, 'no') FROM msg_claim('x')");
  host_run(b, "SELECT msg_close()");
  await_true(a, "SELECT total(sent) = 31 AND total(missed) = 30 FROM msg_history");
  assert_true(host_int(a, "SELECT instr(msg_report(), '<b>31</b> sent') > 0"));
  assert_true(host_int(a, "SELECT instr(msg_metrics(), 'pattern=\"t\"} 30') > 0"));
  host_close(b);
  host_close(a);
  assert_false(host_exists(path, "-wal"));
}

static void a_locked_file_delays_the_monitor(void **state) {
  sqlite3 *db = host_open_node(host_path(), "a");
  (void)state;
  host_run(db, "SELECT msg_monitor(10); BEGIN; SELECT msg_enqueue('t', 1)");
  await_true(db, "SELECT advice IS NOT NULL FROM msg_doctor WHERE item = 'monitor'");
  host_run(db, "COMMIT");
  await_true(db, "SELECT total(sent) = 1 FROM msg_history");
  host_run(db, "BEGIN; SELECT msg_enqueue('t', 1)");
  host_close(db);
}

#define LARGE_WAL " FROM msg_doctor WHERE item = 'large WAL'"

static void write_mebibytes(sqlite3 *db, int count) {
  for (int i = 0; i < count; i++)
    host_run(db, "UPDATE t SET x = randomblob(1 << 20)");
}

static void the_doctor_warns_of_a_large_wal_until_it_is_reused(void **state) {
  const char *path = host_path();
  sqlite3 *db = host_open(path), *reader = host_plain(path, SQLITE_OPEN_READWRITE);
  (void)state;
  host_run(db, "PRAGMA page_size = 65536; PRAGMA journal_mode = wal; PRAGMA synchronous = off;"
               "CREATE TABLE t AS SELECT 1 AS x; SELECT msg_enqueue('t', 1)");
  host_run(reader, "BEGIN; SELECT * FROM t");
  write_mebibytes(db, 80);
  assert_int_equal(host_int(db, "SELECT count(*)" LARGE_WAL), 0);
  write_mebibytes(db, 22);
  assert_true(host_int(db, "SELECT instr(advice, 'read transaction')" LARGE_WAL));
  assert_in_range(host_int(db, "SELECT value + 0" LARGE_WAL), 102, 130);

  /* A checkpoint by the first of these calls would end the warning. */
  host_run(reader, "COMMIT");
  for (int i = 0; i < 2; i++)
    assert_int_equal(host_int(db, "SELECT count(advice)" LARGE_WAL), 1);
  for (int i = 0; i < 2; i++) { /* The first write checkpoints, and the second resets the log. */
    write_mebibytes(db, 1);
    assert_string_equal(host_text(db, "SELECT count(*) || count(advice)" LARGE_WAL), "10");
  }
  host_run(db, "PRAGMA wal_checkpoint(TRUNCATE)");
  assert_int_equal(host_int(db, "SELECT count(*)" LARGE_WAL), 0);
  host_close(reader);
  host_close(db);
}

static void a_wait_is_rounded_up_by_at_most_a_quarter(void **state) {
  (void)state;
  for (int64_t ms = 0; ms < INT64_C(5000000000); ms += 1 + ms / 100)
    assert_in_range(msg_wait_bucket_limit_ms(msg_wait_bucket(ms)), ms, ms + ms / 4);
  assert_int_equal(msg_wait_bucket(INT64_MAX), MSG_WAIT_BUCKETS - 1);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(racing_samplers_count_each_message_once),
      cmocka_unit_test(a_locked_file_delays_the_monitor),
      cmocka_unit_test(the_doctor_warns_of_a_large_wal_until_it_is_reused),
      cmocka_unit_test(a_wait_is_rounded_up_by_at_most_a_quarter),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
