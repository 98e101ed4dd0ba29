#include "store/local/db/file_locks.h"

#include "base/mem.h"
#include "base/open_files.h"
#include "base/wal_locks.h"

/* Only a WAL in normal locking mode is written under a shared lock on the database file. */
int msg_local_check_locks(sqlite3 *db, const char *schema, msg_err *err) {
  sqlite3_file *journal = NULL;
  int lock = SQLITE_LOCK_NONE;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_JOURNAL_POINTER, (void *)&journal);
  if (journal && journal->pMethods)
    sqlite3_file_control(db, schema, SQLITE_FCNTL_LOCKSTATE, &lock);
  return lock == SQLITE_LOCK_SHARED
             ? msg_wal_locks_check_if_changed(sqlite3_db_filename(db, schema), err)
             : MSG_OK;
}

static int refuses_commit(void *db) {
  return msg_local_check_locks(db, "main", NULL) != MSG_OK;
}

static void return_null(sqlite3_context *context, int argc, sqlite3_value **argv) {
  (void)context, (void)argc, (void)argv;
}

static void unlist_file(void *file) {
  msg_open_file_remove(file);
  msg_free(file);
}

/* The function exists for its destructor, which SQLite calls once it has closed the file. */
int msg_local_guard_locks(sqlite3 *db, const char *path) {
  msg_open_file *file = msg_zalloc(sizeof *file);
  if (!file)
    return SQLITE_NOMEM;
  msg_open_file_add(file, path);
  sqlite3_commit_hook(db, refuses_commit, db);
  return sqlite3_create_function_v2(db, "msg_open_file", 0, SQLITE_UTF8, file, return_null, NULL,
                                    NULL, unlist_file);
}
