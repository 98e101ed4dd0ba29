/* check_locks.c - msg_check_locks: applies base/wal_locks.h to all files of the connection. */
#include "base/file.h"
#include "base/wal_locks.h"
#include "ext/connection/nested.h"
#include "ext/connection/wal.h"
#include "ext/functions/functions.h"

/* A connection opens the -shm file at its first read. In WAL mode a read waits for no writer. */
static int open_wal_index(msg_connection *c, const char *schema, msg_err *err) {
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".schema_version", schema);
  int rc = sql ? msg_nested_exec(c, sql, err) : msg_err_nomem(err);
  sqlite3_free(sql);
  return rc == MSG_NOMEM ? rc : MSG_OK; /* The worker meets any other failure itself. */
}

int msg_check_locks(msg_connection *c, msg_err *err) {
  sqlite3 *db = msg_connection_db(c);
  const char *schema;
  int rc = MSG_OK;
  for (int i = 0; rc == MSG_OK && (schema = msg_connection_schema(c, i)) != NULL; i++) {
    const char *path = sqlite3_db_filename(db, schema);
    if (!path || !*path)
      continue;
    if (!msg_wal_is_shared(db, schema) && msg_file_count_descriptors(path, "-shm").open > 0)
      rc = open_wal_index(c, schema, err);
    if (rc == MSG_OK && msg_wal_is_shared(db, schema))
      rc = msg_wal_locks_check(path, err);
  }
  return rc;
}

int msg_run_check_locks(msg_invocation *in, msg_err *err) {
  return msg_check_locks(in->c, err);
}
