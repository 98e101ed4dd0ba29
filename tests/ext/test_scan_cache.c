/* The rows that a repeated scan keeps: who gets them, how much memory they take, and failures. */
#include "support/cmocka_compat.h"

#include <string.h>

#include "support/fail_alloc.h"
#include "support/host.h"

enum { JOBS = 6, MEGABYTE = 1 << 20 };

/* The function pause() runs after the cursor for the jobs has opened, and before each scan. */
#define JOIN                                                                                       \
  "SELECT o.id FROM orders o CROSS JOIN msg_jobs j WHERE pause(o.id) AND j.value + 0 = o.id"
#define MISSING                                                                                    \
  "SELECT group_concat(id) FROM orders o WHERE pause(id) AND NOT EXISTS (SELECT 1 FROM msg_jobs"   \
  " WHERE topic = 'bill' AND value GLOB '*' AND value + 0 = o.id)"

static sqlite3 *db;
static int rows_read;
static sqlite3_stmt *to_reset;
static int interrupted_order;

static int count_read(unsigned event, void *arg, void *stmt, void *text) {
  (void)event, (void)arg, (void)text;
  rows_read += sqlite3_sql(stmt) && strncmp(sqlite3_sql(stmt), "SELECT seq, ", 12) == 0;
  return 0;
}

static void pause_at_order(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  (void)argc;
  sqlite3_reset(to_reset);
  to_reset = NULL;
  if (sqlite3_value_int(argv[0]) == interrupted_order)
    sqlite3_interrupt(db);
  sqlite3_result_int(ctx, 1);
}

static int install(void **state) {
  (void)state;
  fail_alloc_install_sqlite();
  return 0;
}

static int setup(void **state) {
  (void)state;
  db = host_open_node(host_path(), "me");
  sqlite3_create_function(db, "pause", 1, SQLITE_UTF8, NULL, pause_at_order, NULL, NULL);
  host_run(db,
           "CREATE TABLE nothing_yet(id); CREATE TABLE orders(id INTEGER PRIMARY KEY);"
           "INSERT INTO orders SELECT value FROM json_each('[1, 2, 3, 4, 5, 6, 7, 8]');"
           "INSERT INTO msg_jobs(topic, value) SELECT 'bill', id FROM orders WHERE id <= %d",
           JOBS);
  sqlite3_trace_v2(db, SQLITE_TRACE_ROW, count_read, NULL);
  rows_read = interrupted_order = 0;
  return 0;
}

/* A scan that is still open would make msg_close fail. */
static int teardown(void **state) {
  (void)state;
  host_run(db, "SELECT msg_close()");
  host_close(db);
  return 0;
}

static sqlite3_stmt *start(const char *sql, int rows) {
  sqlite3_stmt *stmt;
  assert_int_equal(sqlite3_prepare_v2(db, sql, -1, &stmt, NULL), SQLITE_OK);
  while (rows-- > 0)
    assert_int_equal(sqlite3_step(stmt), SQLITE_ROW);
  return stmt;
}

static void assert_join_reads_twice(sqlite3_stmt *stmt) {
  rows_read = 0;
  for (int order = 1; order <= JOBS; order++) {
    assert_int_equal(sqlite3_step(stmt), SQLITE_ROW);
    assert_int_equal(sqlite3_column_int(stmt, 0), order);
  }
  assert_int_equal(sqlite3_step(stmt), SQLITE_DONE);
  assert_int_equal(rows_read, 2 * JOBS);
}

static void a_subquery_continues_a_partly_read_scan(void **state) {
  (void)state;
  assert_string_equal(host_text(db, MISSING), "7,8");
  assert_int_equal(rows_read, 1 + JOBS);
}

static void a_reset_drops_the_rows(void **state) {
  (void)state;
  sqlite3_stmt *join = start(JOIN, 4);
  sqlite3_reset(join);
  assert_join_reads_twice(join);
  assert_join_reads_twice(join);
  sqlite3_finalize(join);
}

static void another_statement_does_not_get_the_rows(void **state) {
  (void)state;
  sqlite3_stmt *first = start(JOIN, 4), *second = start(JOIN, 0);
  to_reset = first;
  assert_join_reads_twice(second);
  sqlite3_finalize(first);
  sqlite3_finalize(second);
}

static void the_rows_do_not_return_through_another_statement(void **state) {
  (void)state;
  sqlite3_stmt *join = start(JOIN, 4);
  sqlite3_stmt *idle = start("SELECT 1 FROM nothing_yet CROSS JOIN msg_jobs UNION ALL SELECT 2", 1);
  sqlite3_reset(join);
  to_reset = idle;
  assert_join_reads_twice(join);
  sqlite3_finalize(idle);
  sqlite3_finalize(join);
}

static void an_error_or_an_interrupt_drops_the_rows(void **state) {
  (void)state;
  host_fails(db, SQLITE_ERROR, "malformed JSON", JOIN " AND json(iif(o.id = 4, '{', 1))");
  interrupted_order = 4;
  host_fails(db, SQLITE_INTERRUPT, "interrupt", MISSING);
  interrupted_order = 0;
  rows_read = 0;
  a_subquery_continues_a_partly_read_scan(state);
}

static void without_memory_the_result_is_right_or_an_error(void **state) {
  (void)state;
  bool has_failed = true;
  for (long nth = 1; has_failed; nth += scaled_step(1)) {
    fail_alloc_arm(nth, false);
    const char *result = host_text(db, MISSING);
    has_failed = fail_alloc_disarm();
    if (!has_failed || strncmp(result, "error 7:", 8) != 0)
      assert_string_equal(result, "7,8");
  }
}

/* Returns by how many megabytes the memory in use has risen during the query. */
static int64_t peak_of(const char *sql, int64_t expected) {
  const int64_t before = sqlite3_memory_used();
  sqlite3_memory_highwater(true);
  rows_read = 0;
  assert_int_equal(host_int(db, "%s", sql), expected);
  return (sqlite3_memory_highwater(false) - before) / MEGABYTE;
}

static void only_repeated_scans_keep_rows_and_only_64_megabytes(void **state) {
  (void)state;
  host_run(db,
           "INSERT INTO msg_jobs(topic, value) SELECT 'big', zeroblob(%d) FROM orders, orders, "
           "orders LIMIT 80",
           MEGABYTE);
#define SIZES "sum(length(value)) >> 20 FROM msg_jobs WHERE topic = 'big'"
  assert_int_equal(peak_of("SELECT count(state) FROM msg_jobs WHERE topic = 'big'", 80), 0);
  assert_in_range(peak_of("SELECT " SIZES, 80), 1, 8);
  assert_in_range(
      peak_of("SELECT sum((SELECT " SIZES " AND priority > o.id)) FROM orders o WHERE id < 4", 240),
      1, 8);
  assert_in_range(peak_of("SELECT sum((SELECT " SIZES
                          " AND +priority > o.id)) FROM orders o WHERE id < 5",
                          320),
                  60, 72);
  assert_int_equal(rows_read, 4 * 80);
}

static void above_64_megabytes_a_join_finds_its_rows_by_their_ids(void **state) {
  (void)state;
  host_run(
      db,
      "CREATE TABLE n AS WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 90)"
      " SELECT i FROM n;"
      "INSERT INTO msg_jobs(topic, value, priority) SELECT 'big', zeroblob(%d), i / 2 FROM n"
      " WHERE i < 80",
      MEGABYTE);
  assert_in_range(peak_of("SELECT sum(length(value)) >> 20 FROM n CROSS JOIN msg_jobs"
                          " WHERE topic = 'big' AND priority = i",
                          80),
                  60, 72);
  /* One scan reads all rows, and each finds its own in the store. */
  assert_int_equal(rows_read, 80 + 80);
}

static void a_join_without_memory_is_right_or_an_error(void **state) {
  (void)state;
  host_run(db, "INSERT INTO msg_policies(topic, keep_ms) VALUES ('ran', '1h');"
               "INSERT INTO msg_jobs(topic, value) SELECT 'ran', id FROM orders WHERE id %% 2;"
               "SELECT msg_ack(id, token) FROM msg_claim('ran', 4)");
  bool has_failed = true;
  for (long nth = 1; has_failed; nth += scaled_step(1)) {
    fail_alloc_arm(nth, false);
    const char *result = host_text(
        db, "SELECT count(j.id) || count(r.topic) FROM orders o"
            " LEFT JOIN msg_jobs j ON j.value = o.id LEFT JOIN msg_runs r ON r.value = o.id");
    has_failed = fail_alloc_disarm();
    if (!has_failed || strncmp(result, "error 7:", 8) != 0)
      assert_string_equal(result, "64");
  }
}

static void a_statement_that_keeps_sending_rarely_reads_all(void **state) {
  (void)state;
  host_run(
      db,
      "CREATE TABLE n AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200)"
      " SELECT i FROM n");
  assert_int_equal(host_int(db,
                            "SELECT count(CASE WHEN i %% 4 = 0 THEN msg_send('news', i) END) FROM n"
                            " WHERE NOT EXISTS (SELECT 1 FROM msg_jobs WHERE priority = i)"),
                   50);
  assert_int_equal(rows_read, 2 * JOBS);
}

static void a_scan_beside_a_new_seq_is_whole_or_an_error(void **state) {
  (void)state;
  host_run(db, "INSERT INTO msg_messages(topic, ttl_ms) SELECT 'news', '9h' FROM orders");
  bool has_failed = true;
  for (long nth = 1; has_failed; nth += scaled_step(1)) {
    sqlite3_stmt *all = start("SELECT id FROM msg_messages", 2);
    sqlite3_stmt *news = start("SELECT id FROM msg_messages WHERE topic = 'news'", 2);
    fail_alloc_arm(nth, false);
    host_text(db, "UPDATE msg_messages SET priority = %ld WHERE seq > %d AND topic = 'news'", nth,
              JOBS);
    has_failed = fail_alloc_disarm();
    for (int i = 0; i < 2; i++) {
      int rows = 2, step;
      while ((step = sqlite3_step(i ? all : news)) == SQLITE_ROW)
        rows++;
      if (step == SQLITE_DONE)
        assert_int_equal(rows, i ? JOBS + 8 : 8);
      else
        assert_true(has_failed);
    }
    sqlite3_finalize(all);
    sqlite3_finalize(news);
  }
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void) {
  const struct CMUnitTest tests[] = {
      TEST(a_subquery_continues_a_partly_read_scan),
      TEST(a_reset_drops_the_rows),
      TEST(another_statement_does_not_get_the_rows),
      TEST(the_rows_do_not_return_through_another_statement),
      TEST(an_error_or_an_interrupt_drops_the_rows),
      TEST(without_memory_the_result_is_right_or_an_error),
      TEST(above_64_megabytes_a_join_finds_its_rows_by_their_ids),
      TEST(a_join_without_memory_is_right_or_an_error),
      TEST(a_statement_that_keeps_sending_rarely_reads_all),
      TEST(a_scan_beside_a_new_seq_is_whole_or_an_error),
      TEST(only_repeated_scans_keep_rows_and_only_64_megabytes),
  };
  return cmocka_run_group_tests(tests, install, NULL);
}
