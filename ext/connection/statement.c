#include "ext/connection/statement.h"

#include "ext/connection/state.h"

bool msg_statement_writes(const msg_connection *c) {
  sqlite3 *db = c->db;
  if (sqlite3_txn_state(db, NULL) < SQLITE_TXN_WRITE)
    return false;
  sqlite3_stmt *stmt = sqlite3_next_stmt(db, NULL);
  while (stmt && (!sqlite3_stmt_busy(stmt) || sqlite3_stmt_readonly(stmt)))
    stmt = sqlite3_next_stmt(db, stmt);
  return stmt != NULL;
}

/* A new statement may have the address and the counters of a finalized one. Only a counter that we
 * have reset tells the two apart. */
bool msg_statement_continues(msg_connection *c, msg_opened *o) {
  for (sqlite3_stmt *s = NULL; (s = sqlite3_next_stmt(c->db, s));)
    if (sqlite3_stmt_busy(s) && sqlite3_stmt_status(s, SQLITE_STMTSTATUS_RUN, true) > 0)
      for (msg_opened *each = c->nodes; each; each = each->next)
        each->was_queried = false;
  const bool continues = o->was_queried;
  o->was_queried = true;
  return continues;
}

static void begin_next(msg_statement *s) {
  *s = (msg_statement){.serial = s->serial + 1, .cursors = s->cursors};
}

bool msg_statement_join(msg_connection *c) {
  if (!msg_statement_writes(c))
    return false;
  /* The statements of a trigger follow each other while their cursors stay open. */
  if (c->statement.cursors++ == 0 || c->statement.has_written)
    begin_next(&c->statement);
  return true;
}

void msg_statement_leave(msg_connection *c) {
  if (--c->statement.cursors == 0)
    begin_next(&c->statement);
}
