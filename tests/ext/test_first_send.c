/* A connection's first send skips most questions to the authorizer, and closes without an fsync. */
#include "support/cmocka_compat.h"

#include <string.h>

#include "support/host.h"

#define COUNT(array) (sizeof(array) / sizeof(array)[0])

static const char *const SENDS[] = {
    "SELECT msg_enqueue('t', 1)",
    "INSERT INTO msg_jobs(topic, value) VALUES ('t', 1)",
};

struct rule {
  int answer, action;
  const char *table;
};

static int authorize(void *arg, int action, const char *table, const char *column,
                     const char *schema, const char *inner) {
  const struct rule *rule = arg;
  (void)column, (void)schema, (void)inner;
  bool matches = action == rule->action && table && strcmp(table, rule->table) == 0;
  return matches ? rule->answer : SQLITE_OK;
}

/* The owner has sent one job, and keeps the WAL open. */
static sqlite3 *open_owner(const char *path) {
  sqlite3 *owner = host_open_node(path, "owner");
  host_run(owner, "SELECT msg_enqueue('old', 0, json_object('key', 'k'))");
  return owner;
}

static void expect_refusal(const char *path, struct rule rule, const char *sql) {
  const char *text = rule.answer == SQLITE_IGNORE ? "answers SQLITE_IGNORE" : "msg: AUTH: ";
  for (int begin = 0; begin < 2; begin++) {
    sqlite3 *db = host_open(path);
    sqlite3_set_authorizer(db, authorize, &rule);
    if (begin)
      host_run(db, "BEGIN");
    host_fails(db, SQLITE_AUTH, text, "%s", sql);
    if (begin)
      host_run(db, "COMMIT");
    host_close(db);
  }
}

static void an_authorizer_refuses_the_tables_of_a_send(void **state) {
  static const struct rule RULES[] = {
      {SQLITE_IGNORE, SQLITE_INSERT, "msg_store_message"},
      {SQLITE_IGNORE, SQLITE_INSERT, "msg_store_ready"},
      {SQLITE_IGNORE, SQLITE_READ, "msg_store_message"},
      {SQLITE_IGNORE, SQLITE_READ, "msg_store"},
      {SQLITE_DENY, SQLITE_INSERT, "msg_store_message"},
      {SQLITE_DENY, SQLITE_INSERT, "msg_store_ready"},
      {SQLITE_DENY, SQLITE_READ, "msg_store"},
  };
  (void)state;
  const char *path = host_path();
  sqlite3 *owner = open_owner(path);
  for (size_t i = 0; i < COUNT(RULES) * COUNT(SENDS); i++)
    expect_refusal(path, RULES[i / COUNT(SENDS)], SENDS[i % COUNT(SENDS)]);
  assert_int_equal(host_int(owner, "SELECT count(*) FROM msg_store_message"), 1);
  assert_int_equal(host_int(owner, "SELECT count(*) FROM msg_store_ready"), 1);
  host_close(owner);
}

static void a_send_that_does_more_asks_about_all_tables(void **state) {
  static const struct {
    const char *before, *options;
    struct rule rule;
  } CASES[] = {
      {"", "{\"key\": \"k\"}", {SQLITE_IGNORE, SQLITE_READ, "msg_store_key"}},
      {"", "{\"recipient\": \"owner\"}", {SQLITE_IGNORE, SQLITE_INSERT, "msg_store_lane"}},
      {"", "{\"group\": \"g\"}", {SQLITE_IGNORE, SQLITE_UPDATE, "msg_store_message"}},
      {"DELETE FROM sqlite_sequence", "{}", {SQLITE_IGNORE, SQLITE_READ, "msg_store_floor"}},
      {"UPDATE msg_store_key SET until = 1", "{}", {SQLITE_IGNORE, SQLITE_READ, "msg_store_claim"}},
      {"INSERT INTO msg_policies(topic, high_water) VALUES ('t', 1)",
       "{}",
       {SQLITE_IGNORE, SQLITE_READ, "msg_store_claim"}},
  };
  (void)state;
  for (size_t i = 0; i < COUNT(CASES); i++) {
    const char *path = host_path();
    sqlite3 *owner = open_owner(path);
    host_run(owner, "SELECT 1; %s", CASES[i].before);
    char sql[128];
    sqlite3_snprintf((int)sizeof sql, sql, "SELECT msg_enqueue('t', 1, %Q)", CASES[i].options);
    expect_refusal(path, CASES[i].rule, sql);
    assert_int_equal(host_int(owner, "SELECT count(*) FROM msg_store_message"), 1);
    host_close(owner);
  }
}

/* SQLite keeps statements as they were compiled, also when the authorizer is removed. */
static void nothing_stays_of_an_authorizer_that_is_removed(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *owner = open_owner(path), *db = host_open(path);
  struct rule rule = {SQLITE_IGNORE, SQLITE_INSERT, "msg_store_ready"};
  sqlite3_set_authorizer(db, authorize, &rule);
  host_fails(db, SQLITE_AUTH, "inserting into table msg_store_ready", "%s", SENDS[0]);
  sqlite3_set_authorizer(db, NULL, NULL);
  host_run(db, "%s", SENDS[0]);
  assert_string_equal(host_text(owner, "SELECT value FROM msg_claim('t')"), "1");
  host_close(db);
  host_close(owner);
}

/* A stale snapshot moves a send to a second connection, which has no authorizer. */
static int stale_send(sqlite3 *owner, const char *path, struct rule rule) {
  sqlite3 *db = host_open(path);
  sqlite3_set_authorizer(db, authorize, &rule);
  sqlite3_stmt *reader;
  host_run(db, "CREATE TEMP TABLE two AS VALUES (1), (2)");
  assert_int_equal(sqlite3_prepare_v2(db, "SELECT * FROM two", -1, &reader, NULL), SQLITE_OK);
  assert_int_equal(sqlite3_step(reader), SQLITE_ROW);
  host_run(db, "SELECT count(*) FROM main.sqlite_schema");
  host_run(owner, "SELECT msg_enqueue('old', 0)");
  int rc = sqlite3_exec(db, SENDS[0], NULL, NULL, NULL);
  sqlite3_finalize(reader);
  host_close(db);
  return rc & 0xFF;
}

static void a_second_connection_needs_all_rights(void **state) {
  (void)state;
  const char *path = host_path();
  sqlite3 *owner = open_owner(path);
  struct rule rule = {SQLITE_DENY, SQLITE_DELETE, "msg_store_seen"};
  assert_int_equal(stale_send(owner, path, rule), SQLITE_BUSY);
  rule.answer = SQLITE_OK;
  assert_int_equal(stale_send(owner, path, rule), SQLITE_OK);
  assert_int_equal(host_int(owner, "SELECT count(*) FROM msg_jobs WHERE topic = 't'"), 1);
  host_close(owner);
}

/* --- counting fsyncs ----------------------------------------------------------------------- */

static sqlite3_vfs *real_vfs;
static sqlite3_io_methods wal_methods;
static int (*real_sync)(sqlite3_file *, int);
static int syncs;

static int count_sync(sqlite3_file *file, int flags) {
  syncs++;
  return real_sync(file, flags);
}

static int open_counted(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags,
                        int *out) {
  (void)vfs;
  int rc = real_vfs->xOpen(real_vfs, name, file, flags, out);
  if (rc != SQLITE_OK || !(flags & SQLITE_OPEN_WAL))
    return rc;
  wal_methods = *file->pMethods;
  real_sync = wal_methods.xSync;
  wal_methods.xSync = count_sync;
  file->pMethods = &wal_methods;
  return SQLITE_OK;
}

static void a_request_does_not_sync(void **state) {
  (void)state;
  static sqlite3_vfs counted;
  real_vfs = sqlite3_vfs_find(NULL);
  counted = *real_vfs;
  counted.zName = "counted";
  counted.xOpen = open_counted;
  assert_int_equal(sqlite3_vfs_register(&counted, 1), SQLITE_OK);
  const char *path = host_path();
  sqlite3 *owner = open_owner(path);
  assert_true(syncs > 0);
  syncs = 0;
  for (size_t sends = 1; sends <= COUNT(SENDS); sends++) {
    sqlite3 *db = host_open(path);
    host_run(db, "PRAGMA synchronous = NORMAL");
    for (size_t i = 0; i < sends; i++)
      host_run(db, "%s", SENDS[i]);
    host_close(db);
  }
  assert_int_equal(syncs, 0);
  assert_string_equal(host_text(owner, "SELECT group_concat(node) FROM msg_participants"), "owner");
  host_close(owner);
  assert_int_equal(sqlite3_vfs_register(real_vfs, 1), SQLITE_OK);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(an_authorizer_refuses_the_tables_of_a_send),
      cmocka_unit_test(a_send_that_does_more_asks_about_all_tables),
      cmocka_unit_test(nothing_stays_of_an_authorizer_that_is_removed),
      cmocka_unit_test(a_second_connection_needs_all_rights),
      cmocka_unit_test(a_request_does_not_sync),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
