#include "ext/vtab/failed_commit.h"

#include "ext/connection/state.h"
#include "ext/vtab/tables.h"

/* The setting is for the application's own COMMIT. Outside BEGIN, a statement that writes commits
 * as it ends. msg_work commits inside its function, and the intake on a connection of its own. */
static bool keeps_transaction(const msg_connection *c) {
  if (c->depth > 0 || c->is_intake || msg_statement_writes(c))
    return false;
  for (const msg_opened *o = c->nodes; o; o = o->next)
    if (o->keeps_failed_commit)
      return true;
  return false;
}

int msg_table_sync(sqlite3_vtab *table, int (*check)(sqlite3_vtab *table, msg_err *err)) {
  msg_connection *c = ((msg_table *)table)->c;
  if (c->failed_commit.rc == MSG_OK) {
    msg_err err = MSG_ERR_INIT;
    if ((err.rc = check(table, &err)) == MSG_OK)
      return SQLITE_OK;
    const int code = msg_vtab_error(table, &err);
    if (code == SQLITE_BUSY || !keeps_transaction(c))
      return code;
    c->failed_commit = err;
  }
  msg_vtab_error(table, &c->failed_commit);
  return SQLITE_BUSY;
}

/* A savepoint that has begun the transaction has the level -1. Its RELEASE is a COMMIT. */
int msg_table_forget_failed_commit(sqlite3_vtab *table, int level) {
  if (level < 0)
    ((msg_table *)table)->c->failed_commit.rc = MSG_OK;
  return SQLITE_OK;
}
