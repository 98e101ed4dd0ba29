#include "ext/host/program.h"

#include <string.h>

#include "ext/host/sql_text.h"

static bool is_opening(const char *opcode) {
  static const char *const OPENING[] = {"OpenRead", "OpenWrite", "ReopenIdx", "Program"};
  for (size_t i = 0; i < sizeof OPENING / sizeof OPENING[0]; i++)
    if (strcmp(opcode, OPENING[i]) == 0)
      return true;
  return false;
}

static int read_instruction(sqlite3_stmt *explain, msg_instruction *out) {
  enum { ADDRESS, OPCODE, P1, P4 = 5 };
  const bool has_p4 = sqlite3_column_type(explain, P4) != SQLITE_NULL;
  *out = (msg_instruction){sqlite3_column_int(explain, ADDRESS), sqlite3_column_int(explain, P1),
                           (const char *)sqlite3_column_text(explain, OPCODE),
                           has_p4 ? (const char *)sqlite3_column_text(explain, P4) : ""};
  return out->opcode && out->p4 ? SQLITE_OK : SQLITE_NOMEM;
}

int msg_program_visit(sqlite3 *db, sqlite3_stmt *running, msg_program *out,
                      msg_program_visitor visit, void *arg) {
  /* A PRAGMA acts as soon as it is compiled, even after EXPLAIN. */
  if (sqlite3_strnicmp(msg_sql_skip_space(sqlite3_sql(running)), "PRAGMA", 6) == 0)
    return SQLITE_ERROR;
  char *sql = sqlite3_mprintf("EXPLAIN %s", sqlite3_sql(running));
  sqlite3_stmt *stmt = NULL;
  msg_instruction in;
  int rc = sql ? sqlite3_prepare_v2(db, sql, -1, &stmt, NULL) : SQLITE_NOMEM;
  while (rc == SQLITE_OK && (rc = sqlite3_step(stmt)) == SQLITE_ROW &&
         (rc = read_instruction(stmt, &in)) == SQLITE_OK) {
    out->opens = out->opens || is_opening(in.opcode);
    out->results += strcmp(in.opcode, "ResultRow") == 0;
    if (strcmp(in.opcode, "Transaction") == 0)
      out->schemas |= UINT64_C(1) << (in.p1 & 63);
    if (visit)
      rc = visit(arg, &in);
  }
  sqlite3_finalize(stmt);
  sqlite3_free(sql);
  return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

bool msg_program_look(sqlite3 *db, sqlite3_stmt *running, msg_program *out) {
  return msg_program_visit(db, running, out, NULL, NULL) == SQLITE_OK;
}
