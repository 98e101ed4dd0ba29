/* Drives the features whose detailed tests are scripts, so that the sanitizers see them too.
 * Each case runs on the local store and on MongoDB. */
#include "support/cmocka_compat.h"

#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/thread.h"
#include "support/child.h"
#include "support/host.h"
#include "support/mongod.h"

enum { JOBS = 20, PATIENCE_MS = 120000 };

static char uri[1200];
static const char *path;
static sqlite3 *a, *b;

static sqlite3 *open_node(const char *sender_id, const char *dispatch) {
  sqlite3 *db = host_open(path);
  sqlite3_busy_timeout(db, PATIENCE_MS);
  host_run(db,
           "PRAGMA journal_mode = wal; PRAGMA synchronous = OFF;"
           "SELECT msg_open('%s', json_object('sender_id', '%s', 'dispatch', '%s',"
           " 'busy_timeout_ms', 60000, 'default_ttl_ms', 600000))",
           uri, sender_id, dispatch);
  return db;
}

static void use_mongodb(void) {
  char database[64];
  (void)snprintf(database, sizeof database, "features_%ld", (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
}

static int open_nodes(void **state) {
  (void)state;
  path = host_path();
  a = open_node("a", "stored");
  b = open_node("b", "stored");
  return 0;
}

static int close_nodes(void **state) {
  (void)state;
  host_close(a);
  host_close(b);
  return 0;
}

static void subscriptions_and_claims_by_content(void **state) {
  (void)state;
  host_run(b, "SELECT msg_listen('log.*', json_object('match', 'old'))");
  host_run(b, "SELECT msg_listen('log.*', json_object('match', 'disk (full|failed)'))");
  host_run(a, "INSERT INTO msg_messages(topic, value, ttl_ms)"
              " VALUES ('log.a', 'old', '1h'), ('log.a', 7, '1h'), ('log.b', 'disk full', '1h')");
  assert_string_equal(host_text(b, "SELECT value FROM msg_await('log.*', '1m', 9) LIMIT 1"),
                      "disk full");
  assert_int_equal(host_int(b, "SELECT sum(backlog) FROM msg_listeners"), 0);

  host_run(a, "INSERT INTO msg_jobs(topic, value, key) VALUES ('mail', 'x', 1), ('mail', 'y', 2)");
  host_run(b, "CREATE TEMP TABLE job AS SELECT id, token FROM msg_claim('mail', 9, '1h', '1m')"
              " WHERE value IN ('y', 'z') AND sender GLOB 'a*'");
  host_run(b, "BEGIN; INSERT INTO msg_acks(id, token) SELECT * FROM job; COMMIT");
  assert_string_equal(host_text(b, "SELECT group_concat(value) FROM msg_jobs WHERE topic = 'mail'"),
                      "x");
}

static void cache_synchronisation(void **state) {
  (void)state;
  host_run(b,
           "CREATE TEMP TABLE cache(id PRIMARY KEY);"
           "SELECT msg_cache_register('User', 'cache', 'id'); INSERT INTO cache VALUES (1), (2)");
  host_run(a, "SELECT msg_cache_invalidate('User', json_array(1, 'other'))");
  assert_int_equal(host_int(b, "SELECT msg_cache_sync('1m')"), 1);
  assert_string_equal(host_text(b, "SELECT group_concat(id) FROM cache"), "2");
  host_run(a, "SELECT msg_cache_invalidate('ALL')");
  assert_int_equal(host_int(b, "SELECT msg_cache_sync('1m')"), 1);
  assert_int_equal(host_int(b, "SELECT count(*) FROM cache"), 0);
  host_run(b, "SELECT msg_cache_register('Kept', 'cache', 'id')");
  assert_int_equal(host_int(b, "SELECT msg_cache_unregister('User')"), 1);
}

static void a_rollback_gives_awaited_messages_back(void **state) {
  const char *await = "SELECT value FROM msg_await('again', '1m', 1)";
  (void)state;
  host_run(b, "SELECT msg_listen('again')");
  host_run(a, "INSERT INTO msg_messages(topic, value) VALUES ('again', 1), ('again', 2)");
  host_run(b, "BEGIN");
  assert_int_equal(host_int(b, await), 1);
  host_run(b, "SAVEPOINT s");
  assert_int_equal(host_int(b, await), 2);
  host_run(b, "ROLLBACK TO s");
  assert_int_equal(host_int(b, await), 2);
  host_run(b, "COMMIT");
  assert_int_equal(host_int(b, "SELECT count(*) FROM msg_await('again', 0)"), 0);
}

static void schedules_and_named_locks(void **state) {
  (void)state;
  host_run(a, "INSERT INTO msg_schedules(name, schedule, topic, value, options)"
              " VALUES ('s', '30 6 * * mon-fri', 'tick', 'sales', json_object('priority', 10));"
              "BEGIN; DELETE FROM msg_schedules; ROLLBACK;"
              "UPDATE msg_schedules SET next_at = datetime('now')");
  assert_string_equal(host_text(b, "SELECT value FROM msg_claim('tick', 1, '1h', '1m')"), "sales");

  assert_int_equal(host_int(a, "SELECT msg_lock('import', '1h')"), 1);
  assert_string_equal(host_text(b, "SELECT msg_lock('import', '1h', 20)"), "null");
  assert_string_equal(host_text(b, "SELECT owner FROM msg_named_locks"), "a");
  assert_int_equal(host_int(a, "SELECT msg_unlock('import')"), 1);
  assert_true(host_int(b, "SELECT msg_lock('import', '1h')") > 1);
  host_run(a, "DELETE FROM msg_named_locks");
  assert_int_equal(host_int(b, "SELECT msg_unlock('import')"), 0);

  host_run(a, "SELECT msg_lock('kept', '1h');"
              "BEGIN; SELECT msg_unlock('kept'), msg_lock('kept', '1h'), msg_lock('new', '1h');"
              "ROLLBACK");
  assert_string_equal(host_text(b, "SELECT group_concat(name || fence) FROM msg_named_locks"),
                      "kept1");
  host_run(a, "BEGIN; SELECT msg_unlock('kept'); COMMIT");
  assert_int_equal(host_int(b, "SELECT count(*) FROM msg_named_locks"), 0);
}

static void policies_retries_and_the_report(void **state) {
  (void)state;
  host_run(a, "SELECT msg_sample();"
              "INSERT INTO msg_policies(topic, high_water, on_full, fair, max_claimed, rate_per_s,"
              " max_attempts) VALUES ('sensor.*', 2, 'drop_oldest', 1, 1, 1000, 1)");
  for (int i = 0; i < 3; i++)
    host_run(a, "SELECT msg_enqueue('sensor.a', %d)", i);
  assert_int_equal(host_int(a, "SELECT dropped FROM msg_flow WHERE topic = 'sensor.a'"), 1);
  assert_int_equal(
      host_int(b, "SELECT sum(msg_retry(id, '<late>')) FROM msg_claim('sensor.*', 9, '1h', '1m')"),
      1);
  host_run(b, "SELECT msg_sample()");
  assert_true(host_int(b, "SELECT instr(msg_report(), '&#60;late&#62;')") > 0);
  assert_true(host_int(b, "SELECT instr(msg_metrics(), 'sensor.a')") > 0);
}

#define CLAIM_FOUR "SELECT group_concat(priority) FROM msg_claim('rank.*', 4, '1h')"

static void limits_keep_priorities(void **state) {
  (void)state;
  host_run(a,
           "INSERT INTO msg_policies(topic, max_claimed) VALUES ('rank.limited.*', 2);"
           "INSERT INTO msg_jobs(topic, priority) VALUES ('rank.limited.a', 1), ('rank.free', 2),"
           " ('rank.limited.a', 3), ('rank.limited.a', 4), ('rank.limited.b', 5),"
           " ('rank.free', 6), ('rank.limited.b', 7)");
  assert_string_equal(host_text(a, CLAIM_FOUR), "1,2,3,5");
  assert_string_equal(host_text(a, CLAIM_FOUR), "6,7");
}

static void old_jobs_of_absent_recipients(void **state) {
  (void)state;
  host_run(a, "INSERT INTO msg_jobs(topic, recipients, timestamp, deliver_at)"
              " SELECT 'direct', json_array(value), '2020-01-01', '2020-01-01'"
              " FROM json_each(json_array('till', 'desk'))");
  assert_string_equal(host_text(a, "SELECT cause FROM msg_backlogs WHERE topic = 'direct'"),
                      "no_recipient");
  host_fails(a, SQLITE_ERROR, "'7d'", "DELETE FROM msg_jobs WHERE timestamp < '7d'");
  host_fails(a, SQLITE_ERROR, "'7d'", "DELETE FROM msg_locks WHERE since BETWEEN 1 AND '7d'");
  assert_int_equal(host_int(a, "SELECT msg_purge('direct')"), 2);
}

static atomic_bool stopping;
static atomic_int errors;

/* Only the main thread may fail a test, so this one counts its errors. */
static void serve(void *db) {
  while (!stopping) {
    const char *result = host_text(db, "SELECT msg_serve('double', 'SELECT 2 * :value',"
                                       " json_object('batch', 3, 'idle_ms', 50))");
    if (strncmp(result, "error ", 6) == 0) {
      print_error("%s\n", result);
      errors++;
      return;
    }
  }
}

static void workers_writer_relay_and_monitor_at_once(void **state) {
  (void)state;
  sqlite3 *sender = open_node("sender", "concurrent"), *workers[] = {b, open_node("b", "stored")};
  msg_thread *threads[2];
  stopping = false;
  host_run(a, "SELECT msg_monitor(50); UPDATE msg_schedules SET schedule = '@every 100ms'");
  for (int i = 0; i < 2; i++)
    assert_int_equal(msg_thread_start(&threads[i], "worker", serve, workers[i], NULL), MSG_OK);
  char ids[JOBS][32];
  for (int i = 0; i < JOBS; i++) {
    const char *sql = i % 4 ? "SELECT msg_enqueue('double', %d)"
                            : "BEGIN; UPDATE orders SET n = n + 1;"
                              "SELECT msg_enqueue('double', %d); COMMIT";
    host_run(sender, "CREATE TABLE IF NOT EXISTS orders AS SELECT 0 AS n");
    (void)snprintf(ids[i], sizeof ids[i], "%s", host_text(sender, sql, i));
  }
  host_run(a, "UPDATE msg_policies SET high_water = 3; SELECT * FROM msg_pending, msg_doctor");
  for (int i = 0; i < JOBS; i++)
    assert_int_equal(host_int(sender, "SELECT msg_answers('%s', '1m')", ids[i]), 2 * i);
  stopping = true;
  for (int i = 0; i < 2; i++)
    msg_thread_join(threads[i]);
  assert_int_equal(errors, 0);
  assert_int_equal(host_int(sender, "SELECT msg_flush()"), 0);
  host_close(sender);
  host_close(workers[1]);
}

static int send_and_exit(void *target) {
  memmove(uri, target, strlen(target) + 1);
  path = host_path();
  a = open_node("a", "concurrent");
  host_run(a, "SELECT msg_monitor(10), msg_await('news', 10);"
              "BEGIN; CREATE TABLE orders(n); SELECT msg_enqueue('exit', 1); COMMIT;"
              "SELECT msg_flush(); SELECT msg_enqueue('exit', 2)");
  exit(0);
}

/* This case comes first, because ThreadSanitizer supports fork only before any thread has run. */
static void exit_without_closing(void **state) {
  (void)state;
  assert_int_equal(fflush(NULL), 0);
  assert_int_equal(child_wait(child_start(send_and_exit, uri)), 0);
  path = host_path();
  a = open_node("a", "stored");
  assert_int_equal(host_int(a, "SELECT sum(value) FROM msg_jobs WHERE topic = 'exit'"), 3);
  host_close(a);
}

int main(void) {
  const struct CMUnitTest exits[] = {cmocka_unit_test(exit_without_closing)};
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(subscriptions_and_claims_by_content),
      cmocka_unit_test(cache_synchronisation),
      cmocka_unit_test(a_rollback_gives_awaited_messages_back),
      cmocka_unit_test(schedules_and_named_locks),
      cmocka_unit_test(policies_retries_and_the_report),
      cmocka_unit_test(limits_keep_priorities),
      cmocka_unit_test(old_jobs_of_absent_recipients),
      cmocka_unit_test(workers_writer_relay_and_monitor_at_once),
  };
  use_mongodb();
  int failed = cmocka_run_group_tests(exits, NULL, NULL);
  (void)snprintf(uri, sizeof uri, "local");
  failed += cmocka_run_group_tests_name("local", tests, open_nodes, close_nodes);
  /* MongoDB comes last, so that the process exits before its unused pools begin to close. During
   * that close, ThreadSanitizer would report the threads that libmongoc has not yet joined. */
  use_mongodb();
  return failed + cmocka_run_group_tests_name("mongodb", tests, open_nodes, close_nodes);
}
