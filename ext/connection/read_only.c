#include "ext/connection/read_only.h"

int msg_read_only_check(msg_connection *c, const msg_opened *o, msg_err *err) {
  if (o->read_only)
    return msg_err_set(err, MSG_READONLY,
                       "the setting read_only forbids changes: inspect the queue through "
                       "msg_messages, or use a connection without that setting");
  if (o->schema)
    return MSG_OK; /* SQLite itself enforces query_only on a store in the host's database. */

  sqlite3 *db = msg_connection_db(c);
  sqlite3_stmt *stmt = NULL;
  int rc = MSG_OK, step = sqlite3_prepare_v2(db, "PRAGMA query_only", -1, &stmt, NULL);
  if (step == SQLITE_OK)
    step = sqlite3_step(stmt);
  /* A host whose authorizer denies or ignores pragmas must still be able to send. */
  if (step != SQLITE_ROW && step != SQLITE_DONE && step != SQLITE_AUTH)
    rc = msg_sqlite_fail(db, step, "PRAGMA query_only", err);
  else if (step == SQLITE_ROW && sqlite3_column_int(stmt, 0))
    rc = msg_err_set(err, MSG_READONLY,
                     "PRAGMA query_only forbids changes: turn it off, or use another connection");
  sqlite3_finalize(stmt);
  return rc;
}
