/* test_record_tables.c - a statement on one schedule or policy does not read the others. */
#include "support/cmocka_compat.h"

#include "support/host.h"

#define NUMBERS "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) "

static int count_row(unsigned event, void *rows, void *stmt, void *unused) {
  (void)event, (void)stmt, (void)unused;
  ++*(long *)rows;
  return 0;
}

/* Counts the rows that the extension reads while `count` rows are declared, and declared again. */
static long rows_read(const char *insert, int count) {
  long rows = 0;
  sqlite3 *db = host_open_static(":memory:");
  char *sql = sqlite3_mprintf(NUMBERS "INSERT OR REPLACE INTO %s FROM n", count, insert);
  host_run(db, "SELECT msg_enqueue('other', 1)");
  sqlite3_trace_v2(db, SQLITE_TRACE_ROW, count_row, &rows);
  host_run(db, sql);
  host_run(db, sql);
  sqlite3_trace_v2(db, 0, NULL, NULL);
  sqlite3_free(sql);
  host_close(db);
  return rows;
}

static void ten_times_the_rows_read_ten_times_as_much(void **state) {
  static const char *const INSERTS[] = {
      "msg_schedules(name, schedule, topic) SELECT 's' || i, '@yearly', 't'",
      "msg_policies(topic, paused) SELECT 't' || i, 1",
      "msg_policies(topic, high_water) SELECT 't' || i, 10",
      "msg_policies(topic, high_water) SELECT 't' || i || '.*', 10",
  };
  (void)state;
  for (size_t i = 0; i < sizeof INSERTS / sizeof *INSERTS; i++)
    assert_in_range(rows_read(INSERTS[i], 200), 200, 11 * rows_read(INSERTS[i], 20));
}

/* Counts the rows that the extension reads for `sql` among `count` schedules and policies. */
static long rows_read_among(const char *sql, int count) {
  long rows = 0;
  sqlite3 *db = host_open_static(":memory:");
  char *fill = sqlite3_mprintf(
      NUMBERS "INSERT INTO msg_schedules(name, schedule, topic) SELECT 'k' || i, '@yearly', 't' "
              "FROM n; INSERT INTO msg_policies(topic, paused) SELECT name, 1 FROM msg_schedules",
      count);
  host_run(db, fill);
  sqlite3_trace_v2(db, SQLITE_TRACE_ROW, count_row, &rows);
  host_run(db, sql);
  sqlite3_trace_v2(db, 0, NULL, NULL);
  sqlite3_free(fill);
  host_close(db);
  return rows;
}

static void a_statement_on_one_name_reads_no_other_row(void **state) {
  static const char *const STATEMENTS[] = {
      "SELECT next_at FROM msg_schedules WHERE name = 'k7'",
      "UPDATE msg_schedules SET value = 2 WHERE name = 'k7'",
      "DELETE FROM msg_schedules WHERE name = 'k7'",
      "UPDATE msg_policies SET paused = 0 WHERE topic = 'k7'",
      "DELETE FROM msg_policies WHERE topic = 'k7'",
  };
  (void)state;
  for (size_t i = 0; i < sizeof STATEMENTS / sizeof *STATEMENTS; i++)
    assert_in_range(rows_read_among(STATEMENTS[i], 200), 1, 2 * rows_read_among(STATEMENTS[i], 20));
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(ten_times_the_rows_read_ten_times_as_much),
      cmocka_unit_test(a_statement_on_one_name_reads_no_other_row),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
