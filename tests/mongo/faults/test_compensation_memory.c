/* A compensation for which memory runs out is carried out at once, or reports the failure. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <unistd.h>

#include "base/mem.h"
#include "support/host.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

/* Only the test's own thread fails an allocation, so the background worker plays no part. */
static thread_local int countdown;
static sqlite3 *db;
static msg_session *session;

static void *resize(void *p, size_t size) {
  return countdown > 0 && --countdown == 0 ? NULL : sqlite3_realloc64(p, size);
}

static void *alloc(size_t size) {
  return resize(NULL, size);
}

static bool has_failed(void) {
  bool failed = countdown == 0;
  countdown = 0;
  return failed;
}

static void a_claim_is_released_at_once(void **state) {
  (void)state;
  msg_message job = MSG_MESSAGE_INIT;
  assert_true(msg_oid_parse(host_text(db, "SELECT msg_enqueue('claimed', 1)"), &job.id));
  for (int nth = 1;; nth++) {
    const char *token = host_text(db, "SELECT token FROM msg_claim('claimed', 1, '1h')");
    (void)snprintf(job.token, sizeof job.token, "%s", token);
    countdown = nth;
    session->ops->transaction.undo_claim(session, &job);
    if (!has_failed()) {
      assert_true(nth > 1);
      return;
    }
    assert_string_equal(host_text(db, "SELECT state FROM msg_jobs WHERE topic = 'claimed'"),
                        "ready");
  }
}

static void a_send_is_removed_at_once_or_the_undo_fails(void **state) {
  (void)state;
  for (int nth = 1;; nth++) {
    msg_message m = MSG_MESSAGE_INIT;
    const char *id = host_text(db, "SELECT msg_enqueue('sent', 1)");
    assert_true(msg_oid_parse(id, &m.id));
    msg_unit unit = {.puts = &(msg_put){.message = &m}, .put_count = 1, .reached = true};
    countdown = nth;
    int rc = session->ops->transaction.undo(session, NULL, &unit, NULL);
    if (!has_failed()) {
      assert_true(nth > 1);
      return;
    }
    bool stays = host_int(db, "SELECT count(*) FROM msg_jobs WHERE id = '%s'", id);
    assert_int_equal(rc, stays ? MSG_NOMEM : MSG_OK);
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_claim_is_released_at_once),
      cmocka_unit_test(a_send_is_removed_at_once_or_the_undo_fails),
  };
  char database[40], uri[1200];
  msg_store *store = NULL;
  msg_settings settings;
  (void)snprintf(database, sizeof database, "compensation_%ld", (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
  db = host_open_static(":memory:");
  msg_mem_set(&(msg_mem_hooks){alloc, resize, sqlite3_free});
  host_run(db, "SELECT msg_open('%s')", uri);
  msg_settings_init(&settings);
  assert_int_equal(mongo_open_connected(uri, &store, NULL), MSG_OK);
  assert_int_equal(store->ops->session_open(store, NULL, "msg", &settings, &session, NULL), MSG_OK);
  int failed = cmocka_run_group_tests(tests, NULL, NULL);
  session->ops->session_close(session);
  store->ops->store_close(store);
  host_close(db);
  return failed;
}
