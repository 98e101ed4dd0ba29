/* test_shared_claims.c - calls that end a shared claim, beside threads and failing allocations. */
#include "support/cmocka_compat.h"

#include <stdatomic.h>

#include "base/thread.h"
#include "support/fail_alloc.h"
#include "support/host.h"

static const char FILL[] = "PRAGMA synchronous = OFF;"
                           "INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h');"
                           "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT %d)"
                           " INSERT INTO msg_jobs(topic, value, key) SELECT 't', i, i FROM n";

/* The second claim has the jobs 2 to 5, of which the third cancels its two neighbours. */
#define CANCEL                                                                                     \
  "SELECT total(msg_cancel(id)) FROM msg_jobs WHERE :value = 3 AND value IN (2, 4)"                \
  " AND state IN (''ready'', ''claimed'')"
static const char WORK[] = "SELECT msg_work('t', '" CANCEL "', '{\"idle_ms\": 0}')";
static const char WORK_WITH_RUN[] =
    "SELECT msg_work('t', NULL, json_object('idle_ms', 0, 'run', '" CANCEL "'))";

static void a_failed_allocation_loses_no_job(void **state) {
  slow_with_tsan();
  bool fired = true;
  for (long nth = 1; fired; nth += scaled_step(29)) {
    const long before = fail_alloc_live();
    sqlite3 *db = host_open_static(":memory:");
    host_run(db, FILL, 6);
    fail_alloc_arm(nth, false);
    sqlite3_exec(db, *state, NULL, NULL, NULL);
    fired = fail_alloc_disarm();
    assert_true(sqlite3_get_autocommit(db));
    const char *ended = "SELECT group_concat(value || outcome) FROM (SELECT * FROM msg_runs"
                        " ORDER BY value)";
    if (!fired)
      assert_string_equal(host_text(db, "%s", ended), "1done,2done,3done,4cancelled,5done,6done");
    assert_int_equal(host_int(db, "SELECT (SELECT count(*) FROM msg_jobs) + count(*) FROM msg_runs"
                                  " WHERE outcome IN ('done', 'cancelled')"),
                     6);
    host_close(db);
    assert_int_equal(fail_alloc_live(), before);
  }
}

enum { JOBS = 600 };

typedef struct race {
  sqlite3 *worker;
  atomic_int latest;
  atomic_bool has_ended;
} race;

static void note(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  (void)argc;
  ((race *)sqlite3_user_data(ctx))->latest = sqlite3_value_int(argv[0]);
  if (sqlite3_value_int(argv[0]) % 20 == 0)
    host_sleep_ms(1);
}

static void work(void *arg) {
  race *r = arg;
  sqlite3_exec(
      r->worker,
      "SELECT msg_work('t', NULL, json_object('idle_ms', 0, 'run', 'SELECT note(:value)'))", NULL,
      NULL, NULL);
  r->has_ended = true;
}

static void each_job_ends_once_while_another_thread_cancels_and_rolls_back(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *app = host_open_node(path, "app");
  race r = {.worker = host_open_node(path, "worker")};
  sqlite3_busy_timeout(app, 60000);
  sqlite3_busy_timeout(r.worker, 60000);
  sqlite3_create_function(r.worker, "note", 1, SQLITE_UTF8, &r, note, NULL, NULL);
  host_run(r.worker, "PRAGMA synchronous = OFF");
  host_run(app, FILL, JOBS);
  msg_thread *thread;
  assert_int_equal(msg_thread_start(&thread, "worker", work, &r, NULL), MSG_OK);
  int64_t cancelled = 0;
  for (int round = 0; !r.has_ended; round++) {
    host_run(app, "BEGIN IMMEDIATE");
    const int64_t found = host_int(app,
                                   "SELECT coalesce(sum(msg_cancel(id)), 0) FROM msg_jobs WHERE "
                                   "key = '%d' AND state = 'ready'",
                                   r.latest + round % 5);
    host_run(app, round % 2 ? "ROLLBACK" : "COMMIT");
    cancelled += round % 2 ? 0 : found;
    host_sleep_ms(1);
  }
  msg_thread_join(thread);
  assert_int_equal(host_int(app, "SELECT count(*) FROM msg_jobs"), 0);
  const char *count = "SELECT count(*) FROM msg_runs WHERE outcome = '%s' AND attempt = %d";
  assert_int_equal(host_int(app, count, "cancelled", 0), cancelled);
  assert_int_equal(host_int(app, count, "done", 1), JOBS - cancelled);
  host_close(r.worker);
  host_close(app);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test_prestate(a_failed_allocation_loses_no_job, (void *)WORK),
      cmocka_unit_test_prestate(a_failed_allocation_loses_no_job, (void *)WORK_WITH_RUN),
      cmocka_unit_test(each_job_ends_once_while_another_thread_cancels_and_rolls_back),
  };
  fail_alloc_install_sqlite();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
