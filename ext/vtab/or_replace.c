#include "ext/vtab/or_replace.h"

#include <string.h>

#include "ext/connection/verdicts.h"
#include "ext/host/program.h"

struct search {
  const sqlite3_vtab *table;
  bool may_inherit; /* The current statement is in a trigger, and does not say REPLACE. */
  bool is_inherited;
};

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

/* In a trigger, a Trace shows the text of each statement. A VUpdate has 1 in P1 if it inserts, and
 * in P5 the conflict resolution that applies. */
static int find_inherited(void *arg, const msg_instruction *in) {
  struct search *s = arg;
  if (in->address == 0)
    s->may_inherit = in->is_in_trigger;
  else if (msg_instruction_is(in, "Trace"))
    s->may_inherit = !says_replace(in->p4);
  else if (s->may_inherit && msg_instruction_is_on(in, "VUpdate", s->table))
    s->is_inherited |= in->p1 && in->p5 == SQLITE_REPLACE;
  return SQLITE_OK;
}

static int is_said_in(msg_table *table, sqlite3_stmt *running, bool *out, msg_err *err) {
  const bool *known = msg_verdict_find(table->c, running, &table->base);
  if (known) {
    *out = *known;
    return MSG_OK;
  }
  sqlite3 *db = msg_connection_db(table->c);
  struct search s = {.table = &table->base};
  msg_program program = {0};
  const int code = msg_program_visit(db, running, &program, find_inherited, &s);
  if (code != SQLITE_OK)
    return msg_sqlite_fail(db, code, "EXPLAIN of an INSERT OR REPLACE", err);
  *out = !s.is_inherited;
  return msg_verdict_add(table->c, running, &table->base, program.schemas, *out, err);
}

/* A statement that has returned a row has done its writes. */
static sqlite3_stmt *next_writer(sqlite3 *db, sqlite3_stmt *s) {
  do
    s = sqlite3_next_stmt(db, s);
  while (s && (!sqlite3_stmt_busy(s) || sqlite3_stmt_readonly(s) || sqlite3_data_count(s) > 0 ||
               !sqlite3_sql(s)));
  return s;
}

int msg_or_replace_is_said(msg_table *table, bool *out, msg_err *err) {
  sqlite3 *db = msg_connection_db(table->c);
  int rc = MSG_OK;
  *out = sqlite3_vtab_on_conflict(db) == SQLITE_REPLACE;
  for (sqlite3_stmt *s = NULL; rc == MSG_OK && *out && (s = next_writer(db, s));)
    rc = is_said_in(table, s, out, err);
  return rc;
}
