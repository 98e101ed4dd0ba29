/* msg_connection_state tells a worker what most drivers do not: what its connection has open. */
#include "ext/functions/functions.h"

static int count_running_statements(sqlite3 *db) {
  int count = 0;
  for (sqlite3_stmt *s = sqlite3_next_stmt(db, NULL); s; s = sqlite3_next_stmt(db, s))
    count += sqlite3_stmt_busy(s) != 0;
  return count;
}

int msg_run_connection_state(msg_invocation *in, msg_err *err) {
  (void)err;
  sqlite3 *db = sqlite3_context_db_handle(in->ctx);
  char json[64];
  /* The statement that calls this function is running too, and is not counted. */
  sqlite3_snprintf(sizeof json, json, "{\"in_transaction\":%s,\"open_statements\":%d}",
                   sqlite3_get_autocommit(db) ? "false" : "true", count_running_statements(db) - 1);
  sqlite3_result_text(in->ctx, json, -1, SQLITE_TRANSIENT);
  sqlite3_result_subtype(in->ctx, 'J');
  return MSG_OK;
}
