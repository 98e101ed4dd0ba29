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
      cmocka_unit_test(a_wait_is_rounded_up_by_at_most_a_quarter),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
