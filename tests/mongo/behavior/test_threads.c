/* Every kind of caller at once in one process, by SQL, on each layout. This is where the sanitizers
 * see the extension, the engine and the MongoDB adapter's threads work together. */
#include "support/cmocka_compat.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "support/host.h"
#include "support/mongod.h"
#include "support/workflow.h"

enum { ROUNDS = 8, BATCH = 40, SENDERS = 3, ASKERS = 2, PATIENCE_MS = 120000 };
enum { JOBS = SENDERS * ROUNDS * (BATCH + 2), NEWS = SENDERS * ROUNDS, ASKED = ASKERS * ROUNDS };

static struct {
  char uri[1200];
  const char *layout;
  int64_t until_ms;
  atomic_int claimed, acked, heard, replied, answered, errors;
} run;

/* The statement's number. An error is counted: only the test's own thread may fail it. */
static int count(sqlite3 *db, const char *sql) {
  const char *text = host_text(db, "%s", sql);
  if (strncmp(text, "error ", 6) == 0) {
    fprintf(stderr, "%s: %s\n", sql, text);
    run.errors++;
  }
  return atoi(text);
}

static bool goes_on(int done, int all) {
  return done < all && !run.errors && host_now_ms() < run.until_ms;
}

static void open_node(sqlite3 *db, const char *id) {
  char sql[1500];
  snprintf(
      sql, sizeof sql,
      "SELECT msg_open('%s', '{\"sender_id\": \"%s\", \"layout\": \"%s\", \"registry_enabled\": "
      "true, \"registry_update_interval_s\": 1}')",
      run.uri, id, run.layout);
  count(db, sql);
}

static void *send_all(void *db) {
  char batch[300];
  snprintf(batch, sizeof batch,
           "WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < %d)"
           " SELECT count(msg_enqueue('jobs', i)) FROM n",
           BATCH);
  for (int i = 0; goes_on(i, ROUNDS); i++) {
    count(db, "BEGIN");
    count(db, batch);
    count(db, "COMMIT; BEGIN; SELECT msg_enqueue('jobs', 'never'); ROLLBACK");
    count(db, "SELECT msg_enqueue('jobs', 'now'), msg_send('news.all', 'x')");
    count(db, "SELECT msg_enqueue('jobs', 'later', '{\"delay_ms\": 50}')");
  }
  return NULL;
}

static void *work(sqlite3 *db, const char *claim) {
  count(db, "CREATE TEMP TABLE mine(id)");
  while (goes_on(run.acked, JOBS)) {
    count(db, claim);
    run.claimed += count(db, "SELECT count(*) FROM mine");
    run.acked += count(db, "SELECT msg_ack(json_group_array(id)) FROM mine; DELETE FROM mine");
  }
  return NULL;
}

static void *work_singly(void *db) {
  return work(db, "INSERT INTO mine SELECT id FROM msg_claim('jobs', 1, 600000, 100)");
}

static void *work_by_batches(void *db) {
  return work(db, "INSERT INTO mine SELECT id FROM msg_claim('jobs', 100, 600000, 100)");
}

static void *hear(void *db) {
  while (goes_on(run.heard, NEWS))
    run.heard += count(db, "SELECT count(*) FROM msg_await('news.*', 100, 10)");
  return NULL;
}

static void *ask(void *db) {
  for (int i = 0; goes_on(i, ROUNDS); i++)
    run.answered += count(db, "SELECT msg_request('ask', 20, 60000) = 21");
  return NULL;
}

static void *reply(void *db) {
  while (goes_on(run.replied, ASKED))
    run.replied +=
        count(db, "SELECT count(msg_reply(id, value + 1)) FROM msg_await('ask', 100, 1)");
  return NULL;
}

/* Comes and goes, which opens the change stream anew under the others. */
static void *inspect(void *db) {
  while (goes_on(run.acked, JOBS)) {
    count(db, "SELECT msg_listen('other'); SELECT * FROM msg_cursors; SELECT * FROM msg_stats;"
              "SELECT * FROM msg_topics; SELECT * FROM msg_lanes; SELECT * FROM msg_participants;"
              "SELECT * FROM msg_locks; SELECT msg_unlisten('other'); SELECT msg_close()");
    open_node(db, "operator");
    host_sleep_ms(100);
  }
  return NULL;
}

static const struct {
  void *(*play)(void *db);
  const char *node, *listens;
} ROLES[] = {
    {send_all, "shop", NULL},
    {send_all, "shop", NULL},
    {send_all, "till", NULL},
    {work_singly, "clerk", NULL},
    {work_by_batches, "packer", NULL},
    {work_by_batches, "packer", NULL},
    {hear, "reader", "news.*"},
    {hear, "reader", "news.*"},
    {ask, "shop", NULL},
    {ask, "till", NULL},
    {reply, "clerk", "ask"},
    {inspect, "operator", NULL},
};
enum { ROLE_COUNT = sizeof ROLES / sizeof ROLES[0] };

static void all_at_once(void **state) {
  sqlite3 *db[ROLE_COUNT];
  pthread_t thread[ROLE_COUNT];
  char database[64];
  memset(&run, 0, sizeof run);
  run.layout = *state;
  run.until_ms = host_now_ms() + PATIENCE_MS;
  snprintf(database, sizeof database, "threads_%ld_%s", (long)getpid(), run.layout);
  mongod_database(database, NULL, run.uri, sizeof run.uri);
  for (int i = 0; i < ROLE_COUNT; i++) {
    open_node(db[i] = host_open(":memory:"), ROLES[i].node);
    if (ROLES[i].listens)
      host_run(db[i], "SELECT msg_listen('%s')", ROLES[i].listens);
  }
  for (int i = 0; i < ROLE_COUNT; i++)
    assert_int_equal(pthread_create(&thread[i], NULL, ROLES[i].play, db[i]), 0);
  for (int i = 0; i < ROLE_COUNT; i++)
    pthread_join(thread[i], NULL);
  int left = count(db[0], "SELECT count(*) FROM msg_messages WHERE topic = 'jobs'");
  for (int i = 0; i < ROLE_COUNT; i++)
    host_close(db[i]);
  assert_int_equal(run.errors, 0);
  assert_int_equal(run.claimed, JOBS);
  assert_int_equal(run.acked, JOBS);
  assert_int_equal(left, 0);
  assert_int_equal(run.heard, NEWS);
  assert_int_equal(run.answered, ASKED);
}

static void workflow(void **state) {
  const char *layout = *state;
  char database[64], uri[1200];
  snprintf(database, sizeof database, "workflow_%ld_%s", (long)getpid(), layout);
  mongod_database(database, NULL, uri, sizeof uri);
  workflow_run(uri, layout);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      {.name = "standard", .test_func = all_at_once, .initial_state = "standard"},
      {.name = "multi", .test_func = all_at_once, .initial_state = "multi"},
      {.name = "dual", .test_func = all_at_once, .initial_state = "dual"},
      {.name = "workflow_standard", .test_func = workflow, .initial_state = "standard"},
      {.name = "workflow_multi", .test_func = workflow, .initial_state = "multi"},
      {.name = "workflow_dual", .test_func = workflow, .initial_state = "dual"},
  };
  mongod_uri(); /* skipped without a server */
  return cmocka_run_group_tests(tests, NULL, NULL);
}
