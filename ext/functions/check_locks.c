/* check_locks.c - msg_check_locks: finds a second copy of SQLite that has one of our files open.
 *
 * POSIX locks belong to a process, so two copies of SQLite in one process ignore each other's. In
 * WAL mode each copy keeps exactly one descriptor of the -shm file for all of its connections. */
#include "base/file.h"
#include "ext/connection/nested.h"
#include "ext/functions/functions.h"

/* A connection opens the -shm file at its first read. In WAL mode a read waits for no writer. */
static int open_wal_index(msg_connection *c, const char *schema, msg_err *err) {
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".schema_version", schema);
  int rc = sql ? msg_nested_exec(c, sql, err) : msg_err_nomem(err);
  sqlite3_free(sql);
  return rc == MSG_NOMEM ? rc : MSG_OK; /* The worker meets any other failure itself. */
}

int msg_check_locks(msg_connection *c, msg_err *warning, msg_err *err) {
  sqlite3 *db = msg_connection_db(c);
  const char *schema;
  for (int i = 0; (schema = msg_connection_schema(c, i)) != NULL; i++) {
    const char *path = sqlite3_db_filename(db, schema);
    if (!path || !*path)
      continue;
    msg_descriptors shm = msg_file_count_descriptors(path, "-shm");
    if (shm.open == 1) {
      int rc = open_wal_index(c, schema, err);
      if (rc != MSG_OK)
        return rc;
      shm = msg_file_count_descriptors(path, "-shm");
    }
    /* A connection to a deleted database of the same name keeps a descriptor of its own. */
    if (shm.open > 1 && msg_file_count_descriptors(path, "").deleted == 0)
      return msg_err_set(err, MSG_MISUSE,
                         "A second copy of SQLite in this process has the database open. Two "
                         "copies ignore each other's locks and corrupt it. Use one driver, or run "
                         "the worker in a process of its own. The database is %s",
                         path);
    if (shm.open > 1 || shm.deleted > 0)
      msg_err_set(warning, MSG_MISUSE,
                  "The database or its -shm file was deleted while this process had it open, "
                  "perhaps by another driver's SQLite. Commits can get lost. Restart the process, "
                  "and use one driver. The database is %s",
                  path);
  }
  return MSG_OK;
}

int msg_run_check_locks(msg_invocation *in, msg_err *err) {
  msg_err warning = MSG_ERR_INIT;
  int rc = msg_check_locks(in->c, &warning, err);
  if (rc == MSG_OK && warning.rc != MSG_OK)
    sqlite3_result_text(in->ctx, warning.text, -1, SQLITE_TRANSIENT);
  return rc;
}
