/* fork.c - what a child process may do with a connection of its parent, and with that connection's
 * files. A database in memory cannot be opened again, so the child continues with its copy. */
#include "base/thread.h"
#include "ext/connection/files.h"
#include "ext/connection/state.h"

/* Main is checked first, so that no SQL runs on an ordinary connection of the parent. */
static bool is_in_memory(sqlite3 *db) {
  sqlite3_stmt *stmt = NULL;
  if (msg_files_is_open(db, "main") ||
      sqlite3_prepare_v2(db, "PRAGMA database_list", -1, &stmt, NULL) != SQLITE_OK)
    return false;
  int step = sqlite3_step(stmt);
  while (step == SQLITE_ROW && !msg_files_is_open(db, (const char *)sqlite3_column_text(stmt, 1)))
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
    return msg_files_check_inherited(c, err);
  if (!is_in_memory(c->db))
    return msg_err_set(err, MSG_FORKED,
                       "this connection was opened before fork: close all connections to the file "
                       "before the fork, and open the database again in the child");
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
