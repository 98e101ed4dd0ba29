#include "support/cmocka_compat.h"

#include "support/workflow.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "support/host.h"

/* Each role runs on its own connection and thread. Its first value is compared afterwards. */
typedef struct role {
  const char *sql, *expected;
  sqlite3 *db;
  pthread_t thread;
  char got[300];
} role;

#define ZIP_ID "'0123456789abcdef01234567'"
#define KEEP                                                                                       \
  "INSERT INTO msg_jobs(topic, key, on_duplicate) VALUES ('sync', 'k', 'keep');"                   \
  "SELECT count(*) FROM msg_jobs WHERE topic = 'sync'"
#define RESIZE                                                                                     \
  "SELECT msg_work('resize', 'SELECT 2 * :value',"                                                 \
  " '{\"max\": 10, \"batch\": 2, \"idle_ms\": 120000, \"lease_ms\": 600000}')"
/* An outbox splits this transaction, so that its first batch has to hold the set. */
#define ALBUM                                                                                      \
  "BEGIN IMMEDIATE; CREATE TABLE album(x);"                                                        \
  "INSERT INTO msg_jobs(id, topic, wait_for) VALUES (" ZIP_ID ", 'zip', 'album');"                 \
  "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 1020)"                         \
  " INSERT INTO msg_jobs(topic, value, part_of)"                                                   \
  " SELECT iif(i > 1000, 'resize', 'filler'), i - 1000, iif(i > 1000, 'album', NULL) FROM n;"      \
  "COMMIT"
#define ZIP                                                                                        \
  "SELECT msg_work('zip', 'SELECT sum(result) FROM msg_runs WHERE topic = ''resize''',"            \
  " '{\"max\": 1, \"idle_ms\": 120000, \"lease_ms\": 600000}')"

static sqlite3 *open_node(const char *path, const char *target, const char *layout) {
  sqlite3 *db = host_open(path);
  sqlite3_busy_timeout(db, 120000);
  host_run(db, "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF");
  host_run(db, "SELECT msg_open('%s', '{\"layout\": \"%s\"}')", target, layout);
  return db;
}

static void *play(void *arg) {
  role *r = arg;
  snprintf(r->got, sizeof r->got, "%s", host_text(r->db, "%s", r->sql));
  return NULL;
}

static void finish_a_set_from_several_threads(const char *path, const char *target,
                                              const char *layout) {
  role roles[] = {
      {.sql = "SELECT msg_status(" ZIP_ID ", '2m') ->> 'result'", .expected = "420"},
      {.sql = ZIP, .expected = "1"},
      {.sql = RESIZE, .expected = "10"},
      {.sql = RESIZE, .expected = "10"},
      {.sql = KEEP, .expected = "1"},
      {.sql = KEEP, .expected = "1"},
      {.sql = ALBUM, .expected = "none"},
  };
  const size_t count = sizeof roles / sizeof *roles;
  for (size_t i = 0; i < count; i++)
    roles[i].db = open_node(path, target, layout);
  for (size_t i = 0; i < count; i++)
    assert_int_equal(pthread_create(&roles[i].thread, NULL, play, &roles[i]), 0);
  for (size_t i = 0; i < count; i++)
    pthread_join(roles[i].thread, NULL);
  for (size_t i = 0; i < count; i++)
    host_close(roles[i].db);
  for (size_t i = 0; i < count; i++)
    assert_string_equal(roles[i].got, roles[i].expected);
}

static void expect(sqlite3 *db, const char *sql, const char *expected) {
  assert_string_equal(host_text(db, "%s", sql), expected);
}

static void enqueue_a_successor(sqlite3 *db) {
  host_run(db, "CREATE TEMP TABLE held(id, token);"
               "INSERT INTO held SELECT id, token FROM msg_claim('sync', 1, '1h', '1m');"
               "BEGIN IMMEDIATE; INSERT INTO album VALUES (1);"
               "INSERT INTO msg_jobs(topic, value, key, on_duplicate)"
               " VALUES ('sync', 'next', 'k', 'keep');"
               "INSERT INTO msg_acks(id, token, result) SELECT id, token, x'01' FROM held; COMMIT");
  expect(db, "SELECT msg_status(id, '1m') ->> 'result_type' FROM held", "blob");
  expect(db, "SELECT group_concat(value) FROM msg_jobs WHERE topic = 'sync'", "next");
}

static void fail_and_revive_a_set(sqlite3 *db) {
  host_run(db, "INSERT INTO msg_jobs(topic, part_of, wait_for)"
               " VALUES ('parse', 'file', NULL), ('report', NULL, 'file')");
  expect(db, "SELECT msg_reject(id, 'bad', token, 'trace') FROM msg_claim('parse', 1, '1h', '1m')",
         "1");
  host_run(db, "CREATE TEMP TABLE report AS SELECT id FROM msg_jobs WHERE topic = 'report'");
  expect(db, "SELECT msg_status(id, '1m') ->> 'state' FROM report", "dead");
  host_run(db, "UPDATE msg_jobs SET state = 'ready' WHERE part_of = 'file';"
               "UPDATE msg_jobs SET state = 'ready' WHERE wait_for = 'file'");
  expect(db, "SELECT unfinished || dead || waiting FROM msg_sets WHERE name = 'file'", "101");
  host_run(db, "DELETE FROM msg_jobs WHERE part_of = 'file'");
  expect(db, "SELECT reason LIKE '%cancelled' FROM msg_jobs WHERE topic = 'report'", "1");
  host_run(db, "UPDATE msg_jobs SET state = 'ready' WHERE wait_for = 'file'");
  expect(db, "SELECT topic FROM msg_claim('report', 1, '1h', '1m')", "report");
  expect(db, "SELECT detail FROM msg_runs WHERE topic = 'parse' AND outcome = 'dead'", "trace");
}

static void cancel_members_beside_sends(sqlite3 *db) {
  host_run(db, "INSERT INTO msg_jobs(topic, part_of) VALUES ('copy', 'stored'); BEGIN;"
               "INSERT INTO msg_jobs(topic, part_of, wait_for) VALUES ('copy', 'unsent', NULL),"
               " ('erase', NULL, 'stored'), ('erase', NULL, 'unsent');"
               "DELETE FROM msg_jobs WHERE topic = 'copy'; COMMIT");
  expect(db, "SELECT group_concat(state) FROM msg_jobs WHERE topic = 'erase'", "dead,dead");
}

static void write_in_bulk(sqlite3 *db) {
  host_run(db, "INSERT INTO msg_jobs(topic, part_of, wait_for) VALUES ('bulk', 'x', NULL),"
               " ('bulk', 'y', NULL), ('after', NULL, 'x'), ('after', NULL, 'y');"
               "CREATE TEMP TABLE bulk AS SELECT id, token FROM msg_claim('bulk', 2, '1h', '1m');"
               "BEGIN IMMEDIATE; INSERT INTO msg_acks(id, token, action, error)"
               " SELECT id, token, 'reject', id FROM bulk;"
               "INSERT INTO msg_policies(topic, max_attempts) VALUES ('x', 1), ('y', 1);"
               "DELETE FROM msg_policies WHERE topic <> '*';"
               "INSERT INTO msg_policies(topic, max_attempts) VALUES ('x', 2); COMMIT;"
               "SELECT msg_flush(120000)");
  expect(db, "SELECT count(DISTINCT reason) FROM msg_jobs WHERE topic = 'after'", "2");
  expect(db, "SELECT group_concat(topic) FROM msg_policies WHERE topic <> '*'", "x");
  for (int i = 1; i <= 2; i++)
    host_run(db,
             "INSERT INTO msg_jobs(topic, value, key, on_duplicate)"
             " VALUES ('x', %d, 'bulk', 'replace'), ('y', %d, 'bulk', 'replace')",
             i, i);
  expect(db, "SELECT sum(value) FROM msg_jobs WHERE key = 'bulk'", "4");
}

static void acknowledge_a_lapsed_lease(sqlite3 *db) {
  host_run(db, "SELECT msg_enqueue('late', 1);"
               "CREATE TEMP TABLE late AS SELECT id, token FROM msg_claim('late', 1, '1h', '1m')");
  expect(db, "SELECT msg_extend(id, 1, token) FROM late", "1");
  /* This claim waits until the lease has ended, and lets the store notice that. */
  expect(db, "SELECT id FROM msg_claim('nothing', 1, '1h', 50)", "none");
  host_run(db, "INSERT INTO msg_acks(id, token, result)"
               " SELECT id, token, 7 FROM late");
  expect(db, "SELECT group_concat(outcome || result) FROM msg_runs WHERE topic = 'late'", "done7");
  host_run(db, "DELETE FROM msg_runs WHERE topic = 'late'");
  expect(db, "SELECT msg_status(id) FROM late", "null");
}

static void cancel_a_running_job(sqlite3 *db) {
  host_run(db, "INSERT INTO msg_jobs(topic, key) VALUES ('print', 'k');"
               "CREATE TEMP TABLE job AS SELECT * FROM msg_claim('print', 1, '1h', '1m')");
  host_run(db, "BEGIN; SELECT msg_extend(id, '9h', token) FROM job; ROLLBACK");
  expect(db, "SELECT m.until - job.until FROM job JOIN msg_jobs AS m USING (id)", "0");
  expect(db, "SELECT msg_cancel(id) || msg_cancel(id) || msg_ack(id, token) FROM job", "100");
  expect(db, "SELECT msg_status(id) ->> 'state' FROM job", "cancelled");
}

static void lose_a_job_of_a_batch(sqlite3 *db) {
  host_run(db, "CREATE TABLE kept(x); SELECT msg_enqueue('lose', 1), msg_enqueue('lose', 2)");
  expect(db,
         "SELECT msg_work('lose', 'INSERT INTO kept VALUES (:value);"
         " SELECT msg_cancel(:id) WHERE :value = 2', '{\"max\": 2, \"batch\": 2}')",
         "1");
  expect(db, "SELECT group_concat(x) FROM kept", "1");
}

static void complete_on_a_new_connection(sqlite3 *db, const char *path, const char *target,
                                         const char *layout) {
  char claim[100];
  host_run(db, "SELECT msg_enqueue('ship', 1)");
  snprintf(claim, sizeof claim, "%s",
           host_text(db, "SELECT quote(id) || ',' || quote(token)"
                         " FROM msg_claim('ship', 1, '1h', '1m') WHERE renew = 1"));
  sqlite3 *own = host_open(path);
  sqlite3_busy_timeout(own, 120000);
  host_run(own,
           "BEGIN IMMEDIATE; INSERT INTO kept SELECT msg_open('%s',"
           " '{\"layout\": \"%s\", \"implementation_check\": \"throw\"}', 0);"
           "INSERT INTO msg_acks(id, token, action) VALUES (%s, 'complete'); COMMIT",
           target, layout, claim);
  expect(own, "SELECT x IN (SELECT node FROM msg_participants) FROM kept WHERE x <> 1", "0");
  host_close(own);
  expect(db, "SELECT outcome FROM msg_runs WHERE topic = 'ship'", "done");
}

static void tick_in_a_time_zone(sqlite3 *db) {
  host_run(db, "INSERT INTO msg_schedules(name, schedule, topic, next_at)"
               " VALUES ('night', 'CRON_TZ=Europe/Berlin 30 2 L * ?', 'tick', 1000)");
  expect(db, "SELECT topic FROM msg_claim('tick', 1, '1h', '1m')", "tick");
  expect(db,
         "SELECT datetime(msg_schedule_next(schedule, '2030-03-01') / 1000, 'unixepoch')"
         " FROM msg_schedules",
         "2030-03-31 01:00:00");
}

static void run_a_paused_schedule_once(sqlite3 *db) {
  static const char TIMING[] =
      "SELECT paused || ' ' || typeof(next_at) FROM msg_schedules WHERE name = 'night'";
  host_run(db,
           "UPDATE msg_schedules SET paused = 1 WHERE name = 'night';"
           "UPDATE msg_schedules SET next_at = datetime('now') WHERE name = 'night';"
           "REPLACE INTO msg_schedules(name, schedule, topic) VALUES ('night', '@yearly', 'once')");
  expect(db, "SELECT topic FROM msg_claim('once', 1, '1h', '1m')", "once");
  expect(db, TIMING, "1 null");
  assert_int_not_equal(sqlite3_exec(db, "UPDATE msg_schedules SET next_at = date('now', '+2 days')",
                                    NULL, NULL, NULL),
                       SQLITE_OK);
  host_run(db, "UPDATE msg_schedules SET paused = 0 WHERE name = 'night'");
  assert_int_not_equal(
      sqlite3_exec(db, "UPDATE msg_schedules SET next_at = '9999-01-01'", NULL, NULL, NULL),
      SQLITE_OK);
  expect(db, TIMING, "0 integer");
}

static void find_a_cycle(sqlite3 *db) {
  host_run(db, "INSERT INTO msg_jobs(topic, part_of, wait_for)"
               " VALUES ('t', 'a', 'b'), ('t', 'b', 'a')");
  expect(db, "SELECT count(*) FROM msg_doctor WHERE item = 'dependency cycle'", "1");
}

static void list_each_state(sqlite3 *db) {
  host_run(db,
           "INSERT INTO msg_jobs(topic, value, \"group\", delay_ms) VALUES ('s', 'dead', 'g', 0),"
           " ('s', 'claimed', 'g', 0), ('s', 'blocked', 'g', 0), ('s', 'delayed', NULL, '1h');"
           "SELECT msg_reject(id, 'bad', token) FROM msg_claim('s', 1, '1h', '1m');"
           "SELECT id FROM msg_claim('s', 1, '1h', '1m'); SELECT msg_enqueue('s', 'ready')");
  const char *states[] = {"ready", "delayed", "claimed", "blocked", "dead"};
  for (size_t i = 0; i < sizeof states / sizeof *states; i++)
    assert_string_equal(
        host_text(db, "SELECT group_concat(value) FROM msg_jobs WHERE topic = 's' AND state = '%s'",
                  states[i]),
        states[i]);
}

/* This worker also finds the records of those that have left. */
static void list_what_workers_serve(sqlite3 *db) {
  host_run(db, "SELECT id FROM msg_claim('idle.*') WHERE renew = 1");
  expect(db, "SELECT count(*) FROM msg_participants WHERE serves = '[\"idle.*\"]'", "1");
}

#define EXCLUSIVE "json_object('exclusive', 1)"

static void call_a_responder(sqlite3 *db, sqlite3 *other) {
  role responder = {
      .sql = "SELECT msg_serve('abs', 'SELECT msg_reject(:id, ''zero'') WHERE :value = 0;"
             " SELECT abs(:value)', '{\"max\": 6}')",
      .db = other};
  assert_int_equal(pthread_create(&responder.thread, NULL, play, &responder), 0);
  expect(db, "SELECT msg_call('abs', -7, '2m', '{\"map\": {\"a\": 1}}')", "7");
  assert_non_null(strstr(host_text(db, "SELECT msg_call('abs', 1 << 63, '2m')"), "REMOTE"));
  assert_non_null(strstr(host_text(db, "SELECT msg_call('abs', 0, '2m')"), "failed: zero"));
  assert_non_null(
      strstr(host_text(db, "SELECT msg_request('abs', 0, '2m', " EXCLUSIVE ")"), "failed: zero"));
  expect(db,
         "SELECT call_error FROM msg_request('abs', 0, '1h', json_set(" EXCLUSIVE
         ", '$.answers', 2))",
         "zero");
  host_run(db, "CREATE TEMP TABLE asked(id); INSERT INTO asked VALUES (msg_enqueue('abs', 0, "
               "'{\"call_timeout_ms\": \"2m\"}'))");
  assert_non_null(strstr(host_text(db, "SELECT msg_answers(id, '2m') FROM asked"), "failed: zero"));
  pthread_join(responder.thread, NULL);
  assert_string_equal(responder.got, "1");
  assert_non_null(strstr(host_text(db, "SELECT msg_call('abs', 1, 1)"), "NO_ANSWER"));
  expect(db, "SELECT msg_request('abs', 1, 1, " EXCLUSIVE ") IS NULL", "1");
  assert_non_null(
      strstr(host_text(db, "SELECT msg_request('abs', 1, 0, " EXCLUSIVE ")"), "INVALID"));
}

/* On the local store, both the listener and the publisher have to wait for the lock. */
static void publish_beside_a_writer(sqlite3 *db, sqlite3 *other) {
  role roles[] = {
      {.sql = "SELECT value FROM msg_await(NULL, '2m', 1)", .expected = "news", .db = other},
      {.sql = "INSERT INTO msg_messages(topic) SELECT 'c' FROM album",
       .expected = "none",
       .db = other}};
  host_run(other, "SELECT msg_listen('a'), msg_listen('b')");
  host_run(db, "SELECT msg_send('b', 'news')");
  for (role *r = roles; r < roles + 2; r++) {
    host_run(db, "BEGIN IMMEDIATE; INSERT INTO album VALUES (1)");
    assert_int_equal(pthread_create(&r->thread, NULL, play, r), 0);
    sqlite3_sleep(100);
    host_run(db, "COMMIT");
    pthread_join(r->thread, NULL);
    assert_string_equal(r->got, r->expected);
  }
}

#define PUBLISH(n) "INSERT INTO msg_messages(topic, value) VALUES ('order.placed', " #n ");"

/* The publisher and the worker share the process's subscriptions while a third changes them. */
static void publish_while_subscriptions_change(sqlite3 *db, sqlite3 *other, sqlite3 *third) {
  role roles[] = {
      {.sql =
           PUBLISH(1) PUBLISH(2) PUBLISH(3) PUBLISH(4) "SELECT length(msg_send('order.paid', 5))",
       .expected = "24",
       .db = other},
      {.sql = "SELECT msg_work('billing', 'INSERT INTO invoices VALUES (:event_topic, :value)',"
              " '{\"max\": 5, \"idle_ms\": 120000, \"lease_ms\": 600000}')",
       .expected = "5",
       .db = third}};
  host_run(db, "CREATE TABLE invoices(topic, value);"
               "INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')");
  for (role *r = roles; r < roles + 2; r++)
    assert_int_equal(pthread_create(&r->thread, NULL, play, r), 0);
  for (int i = 0; i < 4; i++)
    host_run(db, "INSERT INTO msg_subscriptions(name, topic) VALUES ('audit', '/paid%d/')", i);
  for (role *r = roles; r < roles + 2; r++)
    pthread_join(r->thread, NULL);
  for (role *r = roles; r < roles + 2; r++)
    assert_string_equal(r->got, r->expected);
  expect(db, "SELECT sum(value) || max(topic) FROM invoices", "15order.placed");
  expect(db, "SELECT count(*) FROM msg_jobs WHERE event_id NOT NULL", "0");
  expect(db, "SELECT value FROM msg_doctor WHERE item = 'unserved subscription'", "audit");
  host_run(db, "INSERT INTO msg_subscriptions(name, topic) VALUES ('audit', '%%.[a#].>')");
  expect(db, "SELECT value FROM msg_doctor WHERE instr(advice, '*.[a#].*')", "audit: %.[a#].>");
}

static void diagnose_two_backlogs(sqlite3 *db) {
  host_run(db,
           "INSERT INTO msg_jobs(topic, timestamp, deliver_at, options)"
           " SELECT 'late.' || (key / 2), 9, 9, '{\"group\": \"g\"}' FROM json_each('[0,0,0,0]');"
           "SELECT id FROM msg_claim('late.*', 2, '1h')");
  expect(db, "SELECT count(*) FROM msg_backlogs WHERE explanation LIKE '%''g'' is behind%'", "2");
}

/* A reader of the wrong layout is warned of the queue's nodes and messages, and then detects it. */
static void inspect_with_another_layout(const char *target, const char *layout) {
  if (strncmp(target, "mongodb", strlen("mongodb")) != 0)
    return;
  sqlite3 *db = host_open(":memory:");
  const char *open = "SELECT msg_open('%s', '{\"read_only\": true, \"layout\": \"%s\","
                     " \"implementation_check\": \"warn\"}')";
  host_run(db, open, target, strcmp(layout, "multi") == 0 ? "standard" : "multi");
  expect(db,
         "SELECT count(DISTINCT item) FROM msg_doctor WHERE item GLOB '*layout' AND advice > ''",
         "2");
  host_run(db, open, target, "auto");
  expect(db, "SELECT msg_config('layout')", layout);
  host_close(db);
}

static void declare_tasks(sqlite3 *db) {
  const char *retries = "SELECT msg_task_retries('{\"scan\": {\"backoff_ms\": \"1s\"}}')";
  expect(db, retries, "1");
  expect(db, retries, "0");
  expect(db, "SELECT msg_policy('scan', 'backoff_ms')", "1000");
  host_fails(db, SQLITE_ERROR, "unknown option", "SELECT msg_task_retries('{\"a\": {\"b\": 1}}')");
  expect(db, "SELECT msg_task_retries('{\"scan\": {}}')", "1");
  expect(db, "SELECT msg_task_history('[\"scan\", \"scan\"]')", "1");
  expect(db, "SELECT msg_policy('scan', 'keep_ms')", "604800000");
  host_run(db, "DELETE FROM msg_policies WHERE topic = '[s]can'");
}

static void pause_by_overlapping_rows(sqlite3 *db) {
  host_run(db,
           "INSERT INTO msg_policies(topic, max_claimed) VALUES ('fax.*', 1), ('draft', 'none');"
           "SELECT msg_pause_topic('*.eu'), msg_pause_topic('fax.us');"
           "UPDATE msg_policies SET topic = 'fax.us' WHERE topic = 'draft';"
           "INSERT INTO msg_jobs(topic) VALUES ('fax.eu'), ('fax.us'), ('fax.us')");
  host_fails(db, SQLITE_ERROR, "paused by the policy '*.eu'", "SELECT msg_resume_topic('fax.eu')");
  expect(db, "SELECT count(*) FROM msg_claim('fax.*', 9)", "0");
  host_run(db, "SELECT msg_resume_topic('*.eu'), msg_resume_topic('fax.us')");
  expect(db, "SELECT sum(msg_ack(id, token)) FROM msg_claim('fax.*', 9, '1h')", "3");
  host_run(db, "DELETE FROM msg_policies WHERE topic GLOB 'fax*'");
}

void workflow_run(const char *target, const char *layout) {
  const char *path = host_path();
  sqlite3 *db = open_node(path, target, layout);
  declare_tasks(db);
  host_run(db, "INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')");
  finish_a_set_from_several_threads(path, target, layout);
  enqueue_a_successor(db);
  fail_and_revive_a_set(db);
  cancel_members_beside_sends(db);
  write_in_bulk(db);
  acknowledge_a_lapsed_lease(db);
  cancel_a_running_job(db);
  tick_in_a_time_zone(db);
  run_a_paused_schedule_once(db);
  pause_by_overlapping_rows(db);
  find_a_cycle(db);
  list_each_state(db);
  list_what_workers_serve(db);
  diagnose_two_backlogs(db);
  inspect_with_another_layout(target, layout);
  lose_a_job_of_a_batch(db);
  complete_on_a_new_connection(db, path, target, layout);
  sqlite3 *other = open_node(path, target, layout);
  call_a_responder(db, other);
  publish_beside_a_writer(db, other);
  sqlite3 *third = open_node(path, target, layout);
  publish_while_subscriptions_change(db, other, third);
  host_close(third);
  host_close(other);
  host_close(db);
}
