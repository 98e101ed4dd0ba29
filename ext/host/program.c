#include "ext/host/program.h"

#include <string.h>

#include "ext/host/sql_text.h"

bool msg_instruction_is(const msg_instruction *in, const char *opcodes) {
  const size_t length = strlen(in->opcode);
  for (const char *at = opcodes; (at = strstr(at, in->opcode)); at++)
    if ((at == opcodes || at[-1] == ' ') && (!at[length] || at[length] == ' '))
      return true;
  return false;
}

bool msg_instruction_is_on(const msg_instruction *in, const char *opcode,
                           const sqlite3_vtab *table) {
  char name[32];
  return msg_instruction_is(in, opcode) &&
         strcmp(in->p4, sqlite3_snprintf(sizeof name, name, "vtab:%p", (const void *)table)) == 0;
}

/* Replaces the previous instruction in *in by the next one. */
static int read_instruction(sqlite3_stmt *explain, msg_instruction *in) {
  enum { ADDRESS, OPCODE, P1, P2, P3, P4, P5 };
  const bool has_p4 = sqlite3_column_type(explain, P4) != SQLITE_NULL;
  in->address = sqlite3_column_int(explain, ADDRESS);
  in->is_in_trigger |= in->opcode && in->address == 0;
  in->opcode = (const char *)sqlite3_column_text(explain, OPCODE);
  in->p1 = sqlite3_column_int(explain, P1);
  in->p2 = sqlite3_column_int(explain, P2);
  in->p3 = sqlite3_column_int(explain, P3);
  in->p4 = has_p4 ? (const char *)sqlite3_column_text(explain, P4) : "";
  in->p5 = sqlite3_column_int(explain, P5);
  return in->opcode && in->p4 ? SQLITE_OK : SQLITE_NOMEM;
}

int msg_program_visit(sqlite3 *db, sqlite3_stmt *running, msg_program *out,
                      msg_program_visitor visit, void *arg) {
  /* A PRAGMA acts as soon as it is compiled, even after EXPLAIN. */
  if (sqlite3_strnicmp(msg_sql_skip_space(sqlite3_sql(running)), "PRAGMA", 6) == 0)
    return SQLITE_ERROR;
  char *sql = sqlite3_mprintf("EXPLAIN %s", sqlite3_sql(running));
  sqlite3_stmt *stmt = NULL;
  msg_instruction in = {0};
  int rc = sql ? sqlite3_prepare_v2(db, sql, -1, &stmt, NULL) : SQLITE_NOMEM;
  while (rc == SQLITE_OK && (rc = sqlite3_step(stmt)) == SQLITE_ROW &&
         (rc = read_instruction(stmt, &in)) == SQLITE_OK) {
    out->opens = out->opens || msg_instruction_is(&in, "OpenRead OpenWrite ReopenIdx Program");
    out->results += msg_instruction_is(&in, "ResultRow");
    if (msg_instruction_is(&in, "Transaction"))
      out->schemas |= UINT64_C(1) << (in.p1 & 63);
    if (visit)
      rc = visit(arg, &in);
  }
  sqlite3_finalize(stmt);
  sqlite3_free(sql);
  return rc == SQLITE_DONE ? SQLITE_OK : rc;
}
