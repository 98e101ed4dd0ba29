#include "ext/vtab/or_replace.h"

#include <string.h>

#include "base/hash.h"
#include "ext/connection/nested.h"

enum { ADDRESS, OPCODE, P1, P2, P3, P4, P5 }; /* These are the columns of EXPLAIN. */

/* Moves *sql past its next keyword, if that is `keyword`. */
static bool skip_keyword(const char **sql, const char *keyword) {
  *sql += strspn(*sql, "- ");
  const bool matches = sqlite3_strnicmp(*sql, keyword, (int)strlen(keyword)) == 0;
  *sql += matches ? strlen(keyword) : 0;
  return matches;
}

/* `step` is "-- " and a statement of a trigger, in which all white space has become spaces. */
static bool says_replace(const char *step) {
  if (skip_keyword(&step, "INSERT") && !skip_keyword(&step, "OR"))
    return false;
  return skip_keyword(&step, "REPLACE");
}

/* EXPLAIN lists the main program and then each trigger's, whose addresses begin at 0 again. There a
 * Trace shows the text of each statement. A VUpdate has the table in P4, 1 in P1 if it inserts, and
 * in P5 the conflict resolution that applies. */
static int look(msg_or_replace *found, msg_table *table, sqlite3_stmt *running, msg_err *err) {
  sqlite3 *db = msg_connection_db(table->c);
  char name[32];
  sqlite3_snprintf((int)sizeof name, name, "vtab:%p", (void *)table);
  char *sql = sqlite3_mprintf("EXPLAIN %s", sqlite3_sql(running));
  if (!sql)
    return msg_err_nomem(err);
  sqlite3_stmt *program = NULL;
  int step = sqlite3_prepare_v2(db, sql, -1, &program, NULL), programs = 0;
  bool may_inherit = false;
  while (program && (step = sqlite3_step(program)) == SQLITE_ROW) {
    const char *opcode = (const char *)sqlite3_column_text(program, OPCODE);
    const char *p4 = (const char *)sqlite3_column_text(program, P4);
    if (sqlite3_column_int(program, ADDRESS) == 0)
      may_inherit = programs++ > 0;
    else if (p4 && sqlite3_stricmp(opcode, "Trace") == 0)
      may_inherit = !says_replace(p4);
    else if (may_inherit && sqlite3_stricmp(opcode, "VUpdate") == 0)
      found->is_inherited |= sqlite3_stricmp(p4, name) == 0 && sqlite3_column_int(program, P1) &&
                             sqlite3_column_int(program, P5) == SQLITE_REPLACE;
  }
  found->runs_trigger |= programs > 1;
  const int rc = step == SQLITE_DONE
                     ? MSG_OK
                     : msg_sqlite_fail(db, step, "EXPLAIN of an INSERT OR REPLACE", err);
  sqlite3_finalize(program);
  sqlite3_free(sql);
  return rc;
}

/* A statement that has returned a row has done its writes. */
static sqlite3_stmt *next_writer(sqlite3 *db, sqlite3_stmt *s) {
  do
    s = sqlite3_next_stmt(db, s);
  while (s && (!sqlite3_stmt_busy(s) || sqlite3_stmt_readonly(s) || sqlite3_data_count(s) > 0 ||
               !sqlite3_sql(s)));
  return s;
}

static int hash_version(msg_connection *c, const char *schema, uint64_t *hash, msg_err *err) {
  char version[24] = "", *sql = sqlite3_mprintf("PRAGMA \"%w\".schema_version", schema);
  const int rc = sql ? msg_nested_text(c, sql, version, sizeof version, err) : msg_err_nomem(err);
  sqlite3_free(sql);
  *hash = msg_hash_bytes(*hash, version, sizeof version);
  return rc;
}

/* The same statement can run other triggers later. One that writes to a table is in that table's
 * schema or in temp, where the triggers of main can fire it. */
static int hash_schemas(msg_connection *c, const char *schema, uint64_t *out, msg_err *err) {
  *out = MSG_HASH_INIT;
  const int rc = hash_version(c, "temp", out, err);
  return rc == MSG_OK ? hash_version(c, strcmp(schema, "temp") == 0 ? "main" : schema, out, err)
                      : rc;
}

int msg_or_replace_is_said(msg_or_replace *last, msg_table *table, const char *schema, bool *out,
                           msg_err *err) {
  sqlite3 *db = msg_connection_db(table->c);
  *out = false;
  if (sqlite3_vtab_on_conflict(db) != SQLITE_REPLACE)
    return MSG_OK;
  msg_or_replace now = {.statements = MSG_HASH_INIT};
  for (sqlite3_stmt *s = NULL; (s = next_writer(db, s));)
    now.statements = msg_hash_text(now.statements, sqlite3_sql(s));
  int rc = last->runs_trigger ? hash_schemas(table->c, schema, &now.schemas, err) : MSG_OK;
  if (now.statements != last->statements || now.schemas != last->schemas) {
    for (sqlite3_stmt *s = NULL; rc == MSG_OK && (s = next_writer(db, s));)
      rc = look(&now, table, s, err);
    now.schemas = 0;
    if (rc == MSG_OK && now.runs_trigger)
      rc = hash_schemas(table->c, schema, &now.schemas, err);
    if (rc == MSG_OK)
      *last = now;
  }
  *out = !last->is_inherited;
  return rc;
}
