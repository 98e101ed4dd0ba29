/* The entry point works with sqlite3_auto_extension, which also runs it on the connections that
 * the extension opens for itself. */
#include "support/cmocka_compat.h"

#include "bindings/c/sqlite_msg.h"
#include "support/host.h"

static void answer(sqlite3_context *context, int argc, sqlite3_value **argv) {
  (void)argc;
  (void)argv;
  sqlite3_result_int(context, 42);
}

static int later_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  (void)error;
  (void)api;
  return sqlite3_create_function(db, "answer", 0, SQLITE_UTF8, NULL, answer, NULL, NULL);
}

static void a_later_extension_loads_and_messages_flow(void **state) {
  (void)state;
  assert_int_equal(sqlite3_auto_extension((void (*)(void))sqlite3_msg_init), SQLITE_OK);
  assert_int_equal(sqlite3_auto_extension((void (*)(void))later_init), SQLITE_OK);
  const char *path = host_path();
  sqlite3 *producer = host_plain(path, 0);
  sqlite3 *worker = host_plain(path, 0);
  assert_int_equal(host_int(producer, "SELECT answer()"), 42);

  /* The delay makes the claim wait, which starts the background thread and its connection. */
  host_run(producer, "PRAGMA journal_mode = wal;"
                     "SELECT msg_enqueue('t', 'tea', '{\"delay_ms\":100}')");
  assert_string_equal(host_text(worker, "SELECT value FROM msg_claim('t', 1, 60000, 60000)"),
                      "tea");
  host_close(producer);
  host_close(worker);
  sqlite3_reset_auto_extension();
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(a_later_extension_loads_and_messages_flow)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
