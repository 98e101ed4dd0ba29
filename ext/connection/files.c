#include "ext/connection/files.h"

#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "base/wal_locks.h"
#include "ext/connection/state.h"
#include "ext/connection/wal.h"

enum { FIRST_ATTACHED = 2 }; /* The schemas main and temp come first. */

/* SQLite before 3.39 cannot list its schemas without SQL. */
const char *msg_connection_schema(const msg_connection *c, int index) {
#if SQLITE_VERSION_NUMBER >= 3039000
  if (sqlite3_libversion_number() >= 3039000)
    return sqlite3_db_name(c->db, index);
#endif
  (void)c;
  return index == 0 ? "main" : NULL;
}

bool msg_files_is_open(sqlite3 *db, const char *schema) {
  sqlite3_file *file = NULL;
  sqlite3_vfs *vfs = NULL;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_FILE_POINTER, (void *)&file);
  sqlite3_file_control(db, schema, SQLITE_FCNTL_VFS_POINTER, (void *)&vfs);
  return file && file->pMethods && vfs && strcmp(vfs->zName, "memdb") != 0;
}

bool msg_files_has_table(sqlite3 *db, const char *schema, const char *name) {
  return sqlite3_table_column_metadata(db, schema, name, NULL, NULL, NULL, NULL, NULL, NULL) ==
         SQLITE_OK;
}

static const char *path_of(const msg_connection *c, const char *schema) {
  const char *path = sqlite3_db_filename(c->db, schema);
  return path ? path : "";
}

/* Only in WAL mode does an idle connection hold a lock. */
static bool lacks_locks(const msg_connection *c, const msg_open_file *file, int index) {
  return msg_open_file_is_inherited(file) &&
         msg_wal_is_enabled(c->db, msg_connection_schema(c, index));
}

void msg_files_unlist(msg_connection *c) {
  while (c->files.n > 0)
    msg_open_file_remove(&c->files.at[--c->files.n]);
  msg_free(c->files.at);
  c->files.at = NULL;
}

int msg_files_list(msg_connection *c, msg_err *err) {
  uint64_t attached = MSG_HASH_INIT;
  const char *schema;
  int n = 1;
  for (; (schema = msg_connection_schema(c, n)) != NULL; n++)
    if (n >= FIRST_ATTACHED)
      attached = msg_hash_text(attached + 1, path_of(c, schema));
  if (c->files.at && c->files.attached == attached)
    return MSG_OK;
  msg_open_file *files = msg_zalloc((size_t)n * sizeof *files);
  if (!files)
    return msg_err_nomem(err);
  for (int i = 0; i < n; i++) {
    schema = msg_connection_schema(c, i);
    if (msg_files_is_open(c->db, schema))
      msg_open_file_add(&files[i], path_of(c, schema));
    if (lacks_locks(c, &files[i], i))
      msg_open_file_mark_inherited(&files[i]);
  }
  msg_files_unlist(c);
  c->files.at = files;
  c->files.n = n;
  c->files.attached = attached;
  return MSG_OK;
}

int msg_files_check_inherited(msg_connection *c, msg_err *err) {
  int rc = msg_files_list(c, err);
  for (int i = 0; rc == MSG_OK && i < c->files.n; i++)
    if (lacks_locks(c, &c->files.at[i], i))
      rc =
          msg_err_set(err, MSG_FORKED,
                      "This process has inherited a connection to the database through fork, but "
                      "not its file locks, so commits could be lost. Close all connections to the "
                      "file before the fork, or start the process without fork. The database is %s",
                      path_of(c, msg_connection_schema(c, i)));
  return rc;
}

int msg_files_check_locks(msg_connection *c, int state, msg_err *err) {
  sqlite3 *db = c->db;
  const char *schema;
  int rc = MSG_OK;
  for (int i = 0; rc == MSG_OK && (schema = msg_connection_schema(c, i)) != NULL; i++)
    if (sqlite3_txn_state(db, schema) >= state && msg_wal_is_shared(db, schema))
      rc = msg_wal_locks_check_if_changed(sqlite3_db_filename(db, schema), err);
  return rc;
}
