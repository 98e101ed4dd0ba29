/* What a port to another system can get wrong, as a program that loads the extension sees it. */
#include <string.h>

#include "support/child.h"
#include "support/cmocka_compat.h"
#include "support/host.h"
#include "support/scratch.h"
#include "support/unicode.h"

enum { SENDS = 50, PATH_BYTES = 800 };

/* The files are not in host_path's folder, because a forked child's exit would remove that. */
static char folder[64];

static int make_folder(void **state) {
  (void)state;
  (void)snprintf(folder, sizeof folder, "%s/msg-test-XXXXXX", scratch_folder());
  return mkdtemp(folder) ? 0 : -1;
}

static int remove_folder(void **state) {
  (void)state;
  return scratch_remove(folder);
}

static const char *in_folder(const char *name) {
  static char path[PATH_BYTES];
  (void)snprintf(path, sizeof path, "%s/%s", folder, name);
  return path;
}

/* ---- files ---- */

/* The wait starts a watch, which opens the file once more by its name. */
static void check_own_store(sqlite3 *db, const char *value) {
  host_run(db, "SELECT msg_enqueue('t', '%s')", value);
  assert_string_equal(host_text(db, "SELECT group_concat(value) FROM msg_claim('t', 9)"), value);
  assert_string_equal(host_text(db, "SELECT value FROM msg_claim('t', 1, '1h', 20)"), "none");
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_cursors, pragma_database_list"
                                " WHERE name = 'main' AND store = file"),
                   1);
}

/* Windows refuses to remove an open file, so this also shows that a close leaves no handle. */
static void files_with_names_outside_ascii_are_separate_stores(void **state) {
  (void)state;
  sqlite3 *a = host_open_node(in_folder(UNICODE_NAME "注"), "me");
  sqlite3 *b = host_open_node(in_folder(UNICODE_NAME "文"), "me");
  check_own_store(a, "a");
  check_own_store(b, "b");
  host_close(a);
  assert_int_equal(unicode_remove(in_folder(UNICODE_NAME "注")), 0);
  host_close(b);
  assert_int_equal(unicode_remove(in_folder(UNICODE_NAME "文")), 0);
}

static void a_path_may_be_longer_than_260_characters(void **state) {
  (void)state;
  char name[240], path[PATH_BYTES];
  (void)snprintf(name, sizeof name, "%0239d", 0);
  const char *prefix = "", *vfs = NULL;
#ifdef _WIN32 /* SQLite itself needs these for such a path. */
  prefix = "\\\\?\\";
  vfs = "win32-longpath";
  assert_non_null(_fullpath(path, folder, sizeof path));
  (void)snprintf(folder, sizeof folder, "%.63s", path);
#endif
  (void)snprintf(path, sizeof path, "%s%s/%s", prefix, folder, name);
  assert_true(strlen(path) > 259);
  sqlite3 *db = NULL;
  assert_int_equal(sqlite3_open_v2(path, &db, SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE, vfs), 0);
  host_load(db);
  host_run(db, "PRAGMA journal_mode = wal");
  check_own_store(db, "long");
  host_close(db);
  assert_int_equal(unicode_remove(in_folder(name)), 0);
}

static void a_file_without_locks_gets_no_second_connection(void **state) {
  (void)state;
  int tested = 0;
  for (const sqlite3_vfs *vfs = sqlite3_vfs_find(NULL); vfs; vfs = vfs->pNext) {
    if (!strstr(vfs->zName, "-none"))
      continue;
    char uri[PATH_BYTES];
    (void)snprintf(uri, sizeof uri, "file:%s/t.db?vfs=%s", folder, vfs->zName);
    sqlite3 *db = host_open(uri);
    assert_non_null(strstr(host_text(db, "SELECT msg_file('main') ->> 'refusal'"), "no locks"));
    host_close(db);
    tested++;
  }
  assert_true(tested > 0);
}

/* ---- zones ---- */

static const char NEXT[] = "SELECT time(msg_schedule_next('TZ=%s 0 6 * * *') / 1000, 'unixepoch')";

static void zones_come_from_the_folder_that_the_user_names(void **state) {
  (void)state;
  /* This zone file has no transitions and one offset, of an hour. */
  static const char ZONE[54] = {'T', 'Z', 'i', 'f', [39] = 1, [43] = 4, [46] = 14, 16, [50] = 'A'};
  sqlite3 *db = host_open(":memory:");
#ifdef _WIN32
  assert_int_equal(unicode_setenv("TZDIR", ""), 0);
  host_fails(db, SQLITE_ERROR, "set the environment variable TZDIR", NEXT, "Europe/Berlin");
#endif
  assert_int_equal(unicode_mkdir(in_folder(UNICODE_NAME)), 0);
  assert_int_equal(unicode_setenv("TZDIR", in_folder(UNICODE_NAME)), 0);
  FILE *file = unicode_create(in_folder(UNICODE_NAME "/Zone"));
  assert_int_equal(fwrite(ZONE, sizeof ZONE, 1, file), 1);
  assert_int_equal(fclose(file), 0);
  assert_string_equal(host_text(db, NEXT, "Zone"), "05:00:00");

  static const char *const OUTSIDE[] = {"../Zone", "a\\Zone", "\\Zone",
                                        "C:Zone",  "C:/Zone", "Zone:a"};
  for (size_t i = 0; i < sizeof OUTSIDE / sizeof OUTSIDE[0]; i++)
    host_fails(db, SQLITE_ERROR, "is not the name of a time zone", NEXT, OUTSIDE[i]);
  static const char *const DEVICES[] = {"NUL", "CON", "nul.txt", "Europe/COM1", "Zone/NUL"};
  for (size_t i = 0; i < sizeof DEVICES / sizeof DEVICES[0]; i++)
    host_fails(db, SQLITE_ERROR, "unknown time zone", NEXT, DEVICES[i]);
  host_close(db);
  assert_int_equal(unicode_remove(in_folder(UNICODE_NAME "/Zone")), 0);
  assert_int_equal(unicode_remove(in_folder(UNICODE_NAME)), 0);
}

/* ---- the end of a process ---- */

static sqlite3 *left_open;

/* Afterwards a watch is running, one job is claimed, and the other sends may be in the buffer. */
static void work_without_closing(const char *path) {
  left_open = host_open(path);
  host_run(left_open,
           "PRAGMA busy_timeout = 60000; SELECT msg_open('local', json_object("
           "'journal_mode', 'wal', 'dispatch', 'concurrent', 'dispatch_delay_ms', 60000));"
           "SELECT * FROM msg_claim('t', 1, '1h', 20);"
           "INSERT INTO msg_jobs(topic) VALUES ('t');"
           "SELECT * FROM msg_claim('t', 1, '1h')");
  for (int i = 0; i < SENDS; i++)
    host_run(left_open, "SELECT msg_enqueue('t', %d)", i);
}

static void check_exit(int (*program)(void *), int free_jobs) {
  (void)fflush(NULL);
  assert_int_equal(child_wait(child_start(program, in_folder("t.db"))), 0);
  sqlite3 *db = host_open(in_folder("t.db"));
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_jobs"), SENDS + 1);
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_claim('t', 100)"), free_jobs);
  host_close(db);
}

static int work_and_exit(void *path) {
  work_without_closing(path);
  exit(0);
}

static void an_exit_keeps_sends_and_leases(void **state) {
  (void)state;
  check_exit(work_and_exit, SENDS);
}

#ifdef _WIN32

/* python.exe ends like this. */
static int work_and_exit_by_ucrt(void *path) {
  HMODULE runtime = LoadLibraryA("ucrtbase.dll");
  work_without_closing(path);
  ((void (*)(int))(void *)GetProcAddress(runtime, "exit"))(0);
  return 1;
}

static void an_exit_of_another_runtime_keeps_sends_and_leases(void **state) {
  (void)state;
  check_exit(work_and_exit_by_ucrt, SENDS);
}

/* A program with a static C runtime ends like this, as far as a DLL can see. */
static int work_and_exit_process(void *path) {
  work_without_closing(path);
  ExitProcess(0);
}

static void an_exit_without_handlers_keeps_sends_and_frees_jobs(void **state) {
  (void)state;
  check_exit(work_and_exit_process, SENDS + 1);
}

/* SQLite unloads an extension when the connection closes. */
static void the_library_stays_loaded(void **state) {
  (void)state;
  host_close(host_open(":memory:"));
  assert_non_null(GetModuleHandleA("msg.dll"));
}

static void the_doctor_says_what_windows_lacks(void **state) {
  (void)state;
  sqlite3 *db = host_open(in_folder("t.db"));
  host_run(db, "SELECT msg_open('local', '{\"dispatch\": \"concurrent\"}')");
  assert_int_equal(
      host_int(db, "SELECT count(*) FROM msg_doctor WHERE advice LIKE '%%no effect on Windows%%'"),
      1);
  host_close(db);
}

#endif

#define CASE(f) cmocka_unit_test_setup_teardown(f, make_folder, remove_folder)

#ifndef MSG_HAVE_MONGODB
static void a_build_without_mongodb_says_so(void **state) {
  (void)state;
  sqlite3 *db = host_open(in_folder("t.db"));
  host_fails(db, SQLITE_ERROR, "this build has no MongoDB support: use the target 'local'",
             "SELECT msg_open('mongodb://queue.invalid/orders')");
  assert_int_equal(sqlite3_close(db), SQLITE_OK);
}
#endif

int main(void) {
  const struct CMUnitTest tests[] = {
      CASE(an_exit_keeps_sends_and_leases),
#ifdef _WIN32
      CASE(an_exit_of_another_runtime_keeps_sends_and_leases),
      CASE(an_exit_without_handlers_keeps_sends_and_frees_jobs),
      CASE(the_library_stays_loaded),
      CASE(the_doctor_says_what_windows_lacks),
#endif
#ifndef MSG_HAVE_MONGODB
      CASE(a_build_without_mongodb_says_so),
#endif
      CASE(files_with_names_outside_ascii_are_separate_stores),
      CASE(a_path_may_be_longer_than_260_characters),
      CASE(a_file_without_locks_gets_no_second_connection),
      CASE(zones_come_from_the_folder_that_the_user_names),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
