/* Takes the removal of lanes and the repair of indexes through the sanitizers. */
#include "support/cmocka_compat.h"

#include <stdio.h>
#include <unistd.h>

#include "base/clock.h"
#include "store/closed_nodes.h"
#include "store/mongo/format/driver.h"
#include "support/child.h"
#include "support/host.h"
#include "support/mongod.h"
#include "support/timing.h"

#define ORPHANS "SELECT value FROM msg_doctor WHERE item = 'orphaned lanes'"

static sqlite3 *open_node(const char *uri) {
  sqlite3 *db = host_open_static(":memory:");
  host_run(db,
           "SELECT msg_open('%s', json_object('layout', 'multi', 'registry_update_interval_s', 1))",
           uri);
  return db;
}

static int leave_a_message_and_exit(void *uri) {
  host_run(open_node(uri), "SELECT msg_send('t', 1, json_object('recipient', node, 'ttl_ms', '1h'))"
                           " FROM msg_participants");
  return 0;
}

static void lanes_are_dropped_and_indexes_return(void **state) {
  (void)state;
  char database[64], uri[1200];
  (void)snprintf(database, sizeof database, "upkeep_%ld", (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
  assert_int_equal(child_wait(child_start(leave_a_message_and_exit, uri)), 0);
  sqlite3 *db = open_node(uri);
  assert_string_equal(host_text(db, ORPHANS), "1");
  assert_int_equal(host_int(db, "SELECT msg_purge('t')"), 1);
  assert_eventually(host_int(db, "SELECT count(*) FROM (" ORPHANS ")") == 0);

  host_run(db, "SELECT msg_send('t', 1, json_object('recipient', 'absent'))");
  mongoc_client_t *client = mongoc_client_new(uri);
  bson_t *drop = BCON_NEW("dropIndexes", "dm_absent", "index", "*");
  assert_true(mongoc_client_command_simple(client, database, drop, NULL, NULL, NULL));
  bson_destroy(drop);
  mongoc_client_destroy(client);
  assert_eventually(host_int(db, "SELECT \"indexed\" FROM msg_lanes WHERE owner = 'absent'"));
  host_close(db);
}

static void a_heartbeat_withdraws_a_closed_node(void **state) {
  (void)state;
  char database[64], uri[1200];
  (void)snprintf(database, sizeof database, "closed_%ld", (long)getpid());
  mongod_database(database, NULL, uri, sizeof uri);
  sqlite3 *closed = open_node(uri);
  const char *node = host_text(closed, "SELECT node FROM msg_participants");
  sqlite3 *db = open_node(uri);
  msg_closed_nodes_add(node);
  assert_eventually(host_int(db, "SELECT count(*) FROM msg_participants") == 1);
  assert_int_equal(host_int(db, "SELECT alive FROM msg_participants"), 1);
  host_close(closed);
  host_close(db);
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(lanes_are_dropped_and_indexes_return),
                                     cmocka_unit_test(a_heartbeat_withdraws_a_closed_node)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
