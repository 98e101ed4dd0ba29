/* fork.c - what a child process may do with a connection of its parent, and with that connection's
 * files. A database in memory cannot be opened again, so the child continues with its copy. */
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "base/thread.h"
#include "ext/connection/state.h"
#include "ext/connection/wal.h"

enum { FIRST_ATTACHED = 2 }; /* The schemas main and temp come first. */

static bool has_open_file(sqlite3 *db, const char *schema) {
  sqlite3_file *file = NULL;
  sqlite3_vfs *vfs = NULL;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_FILE_POINTER, (void *)&file);
  sqlite3_file_control(db, schema, SQLITE_FCNTL_VFS_POINTER, (void *)&vfs);
  return file && file->pMethods && vfs && strcmp(vfs->zName, "memdb") != 0;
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

void msg_connection_unlist_files(msg_connection *c) {
  while (c->files.n > 0)
    msg_open_file_remove(&c->files.at[--c->files.n]);
  msg_free(c->files.at);
  c->files.at = NULL;
}

int msg_connection_list_files(msg_connection *c, msg_err *err) {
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
    if (has_open_file(c->db, schema))
      msg_open_file_add(&files[i], path_of(c, schema));
    if (lacks_locks(c, &files[i], i))
      msg_open_file_mark_inherited(&files[i]);
  }
  msg_connection_unlist_files(c);
  c->files.at = files;
  c->files.n = n;
  c->files.attached = attached;
  return MSG_OK;
}

static int check_files(msg_connection *c, msg_err *err) {
  int rc = msg_connection_list_files(c, err);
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

/* Main is checked first, so that no SQL runs on an ordinary connection of the parent. */
static bool is_in_memory(sqlite3 *db) {
  sqlite3_stmt *stmt = NULL;
  if (has_open_file(db, "main") ||
      sqlite3_prepare_v2(db, "PRAGMA database_list", -1, &stmt, NULL) != SQLITE_OK)
    return false;
  int step = sqlite3_step(stmt);
  while (step == SQLITE_ROW && !has_open_file(db, (const char *)sqlite3_column_text(stmt, 1)))
    step = sqlite3_step(stmt);
  sqlite3_finalize(stmt);
  return step == SQLITE_DONE;
}

/* Such a node may have threads, sockets or files, which stay with the parent. */
static bool belongs_to_parent(const msg_opened *o) {
  return msg_store_has(msg_node_store(o->node), MSG_CAP_OWN);
}

int msg_connection_check_fork(msg_connection *c, msg_err *err) {
  if (!msg_connection_forked(c))
    return check_files(c, err);
  if (!is_in_memory(c->db))
    return msg_err_set(err, MSG_FORKED,
                       "this connection was opened before fork: open the database again in the "
                       "child");
  for (const msg_opened *o = c->nodes; o; o = o->next)
    if (belongs_to_parent(o))
      return msg_err_set(err, MSG_FORKED,
                         "a node of this connection was opened before fork: end its transaction "
                         "and statements, and call msg_open again in the child");
  for (msg_opened *o = c->nodes; o; o = o->next) {
    msg_node_inherit(o->node);
    o->announced = false;
  }
  c->generation = msg_fork_generation();
  return MSG_OK;
}

void msg_connection_abandon_inherited(msg_connection *c) {
  if (!msg_connection_forked(c) || !is_in_memory(c->db))
    return;
  for (const msg_opened *o = c->nodes; o; o = o->next)
    if (o->readers > 0 || msg_channel_is_busy(o->channel))
      return;
  msg_connection_drop_kept(c);
  c->txn.channels = NULL;
  for (msg_opened **link = &c->nodes; *link;) {
    msg_opened *o = *link;
    if (!belongs_to_parent(o)) {
      link = &o->next;
      continue;
    }
    *link = o->next;
    msg_undo_forget(c, o);
    if (c->current == o) {
      c->current = NULL;
      c->current_closed = true;
    }
  }
}
