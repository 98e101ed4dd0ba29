/* The table msg_watch on the local store: where a call continues, its limits and its locks. */
#include "support/cmocka_compat.h"

#include "support/host.h"

static sqlite3 *db;

#define ROWS(columns, from) host_text(db, "SELECT group_concat(" columns ") FROM " from)
#define ALL                 "msg_watch('*', 0)"

static void a_call_continues_after_the_last_row_that_was_read(void **state) {
  (void)state;
  host_run(db, "SELECT * FROM " ALL "; SELECT msg_send('t', value) FROM json_each('[1,2,3,4,5]')");
  assert_int_equal(host_int(db, "SELECT value FROM " ALL " LIMIT 1"), 1);
  assert_string_equal(ROWS("value", "(SELECT value FROM " ALL " LIMIT 2)"), "2,3");
  assert_string_equal(ROWS("value", "(VALUES (1), (2)) CROSS JOIN " ALL), "4,5");
  host_run(db, "SELECT msg_send('t', 6)");
  host_fails(db, SQLITE_ERROR, "INVALID", "SELECT * FROM msg_watch('[', 0)");
  host_fails(db, SQLITE_ERROR, "timeout_ms", "SELECT * FROM msg_watch('*', -1)");
  assert_string_equal(ROWS("value || ' ' || typeof(extra)", "msg_watch"), "6 null");
  host_run(db, "SELECT msg_send('t', 7)");
  assert_string_equal(ROWS("value", "msg_watch('t', 0)"), "null");
}

static void runs_show_what_happened_between_two_calls(void **state) {
  (void)state;
  host_run(db,
           "INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h');"
           "SELECT msg_enqueue('t', 1); SELECT * FROM " ALL ";"
           "SELECT msg_retry(id, 'no') FROM msg_claim('t'); UPDATE msg_jobs SET state = 'ready';"
           "SELECT msg_ack(id) FROM msg_claim('t')");
  assert_string_equal(ROWS("event || ' ' || actor", ALL),
                      "claimed me,released me,claimed me,done me");
  host_run(db, "SELECT msg_enqueue('t', 2); SELECT msg_ack(id) FROM msg_claim('t')");
  assert_string_equal(ROWS("event", ALL), "missed,claimed,done");
  host_run(db, "SELECT msg_enqueue('t', 3); SELECT msg_reject(id, 'no') FROM msg_claim('t')");
  assert_string_equal(ROWS("event", ALL), "sent,claimed,dead");
  host_run(db, "SELECT msg_redrive('t'); SELECT * FROM " ALL "; SELECT msg_claim('t')");
  assert_string_equal(ROWS("event", ALL), "claimed");
}

/* Most rounds take less than a millisecond, so their claims have the same time and attempt. */
static void a_claim_is_shown_even_if_it_equals_the_previous_one(void **state) {
  (void)state;
  host_run(db, "SELECT msg_enqueue('t', 1); SELECT * FROM " ALL);
  for (int round = 0; round < 200; round++) {
    host_run(db, "SELECT msg_claim('t')");
    assert_string_equal(ROWS("event", ALL), "claimed");
    host_run(db, "SELECT msg_reject(id, 'no') FROM msg_jobs");
    assert_string_equal(ROWS("event", ALL), "dead");
    host_run(db, "SELECT msg_redrive('t')");
    if (round % 2) /* In the other rounds, the watch still takes the job for dead at its claim. */
      assert_string_equal(ROWS("event", ALL), "null");
  }
}

static void too_many_jobs_are_reported_as_a_gap(void **state) {
  (void)state;
  host_run(db, "SELECT * FROM " ALL "; WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n"
               " LIMIT 10001) INSERT INTO msg_jobs(topic, value) SELECT 't', i FROM n");
  for (int i = 0; i < 10; i++)
    assert_int_equal(host_int(db, "SELECT count(*) FROM " ALL), 1000);
  assert_string_equal(ROWS("event", ALL), "sent,missed");
  host_run(db, "SELECT msg_claim('t')");
  assert_string_equal(ROWS("event", ALL), "claimed,missed");
  assert_string_equal(ROWS("event", "msg_watch('t', 0)"), "missed");
}

static void only_commits_are_shown(void **state) {
  (void)state;
  host_run(db, "SELECT * FROM " ALL "; BEGIN; SELECT msg_send('t', 1)");
  assert_string_equal(ROWS("value", ALL), "null");
  host_fails(db, SQLITE_ERROR, "cannot wait", "SELECT * FROM msg_watch('*', '1h')");
  host_run(db, "ROLLBACK; SELECT msg_send('t', 2)");
  assert_string_equal(ROWS("value", ALL), "2");
}

static void an_open_cursor_keeps_its_node(void **state) {
  (void)state;
  host_run(db, "SELECT * FROM " ALL "; SELECT msg_send('t', 1); SELECT msg_send('t', 2)");
  host_fails(db, SQLITE_ERROR, "MISUSE", "SELECT msg_close() FROM " ALL);
  host_run(db, "SELECT msg_close(); SELECT msg_open()");
  assert_string_equal(ROWS("value", ALL), "null");
}

static void a_reset_store_is_reported_as_a_gap(void **state) {
  (void)state;
  host_run(db, "SELECT msg_send('t', 1); SELECT * FROM " ALL ";"
               "DELETE FROM msg_store_message; DELETE FROM sqlite_sequence");
  assert_string_equal(ROWS("event", ALL), "missed");
  host_run(db, "SELECT msg_send('t', 2)");
  assert_string_equal(ROWS("value", ALL), "2");
}

static void a_span_continues_a_watch_or_has_its_own(void **) {
  host_run(db, "SELECT * FROM " ALL "; SELECT msg_send('t', value) FROM json_each('[1,2]')");
  assert_string_equal(ROWS("value", "msg_watch('t') WHERE duration_ms = 20"), "null");
  assert_string_equal(ROWS("value || ' ' || duration_ms", "msg_watch('*', NULL, '20ms')"),
                      "1 20,2 20");
  host_run(db, "SELECT msg_send('t', 3)");
  assert_string_equal(ROWS("value", "msg_watch('t') WHERE duration_ms = 0"), "null");
  assert_string_equal(ROWS("value", ALL), "3");
  host_fails(db, SQLITE_ERROR, "both", "SELECT * FROM " ALL " WHERE duration_ms = 1");
  host_fails(db, SQLITE_ERROR, "duration_ms", "SELECT * FROM msg_watch WHERE duration_ms = 'x'");
}

static void a_span_fails_if_its_watch_is_replaced(void **) {
  host_run(db, "SELECT * FROM " ALL "; SELECT msg_send('t', 1)");
  host_fails(db, SQLITE_ERROR, "another pattern",
             "SELECT (SELECT count(*) FROM msg_watch(w.topic, 0)) FROM msg_watch('*') AS w"
             " WHERE duration_ms = '1h'");
}

static void a_capture_can_be_the_first_call_and_a_join_can_be_refused(void **) {
  host_run(db, "CREATE TEMP TABLE capture AS SELECT * FROM msg_watch('*') WHERE duration_ms = 20");
  assert_int_equal(host_int(db, "SELECT count(*) FROM temp.sqlite_schema WHERE name = 'msg_watch'"),
                   1);
  host_fails(db, SQLITE_ERROR, "could miss",
             "SELECT * FROM (VALUES ('a'), ('b')) CROSS JOIN " ALL " WHERE topic = column1");
}

int main(void) {
  const struct CMUnitTest tests[] = {
      HOST_TEST(a_call_continues_after_the_last_row_that_was_read, &db),
      HOST_TEST(runs_show_what_happened_between_two_calls, &db),
      HOST_TEST(a_claim_is_shown_even_if_it_equals_the_previous_one, &db),
      HOST_TEST(too_many_jobs_are_reported_as_a_gap, &db),
      HOST_TEST(only_commits_are_shown, &db),
      HOST_TEST(an_open_cursor_keeps_its_node, &db),
      HOST_TEST(a_span_continues_a_watch_or_has_its_own, &db),
      HOST_TEST(a_span_fails_if_its_watch_is_replaced, &db),
      HOST_TEST(a_capture_can_be_the_first_call_and_a_join_can_be_refused, &db),
      HOST_TEST(a_reset_store_is_reported_as_a_gap, &db),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
