/* test_record_tables.c - declaring a schedule or a policy does not read the others. */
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

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(ten_times_the_rows_read_ten_times_as_much),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
