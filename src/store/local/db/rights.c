/* rights.c - what the host's authorizer makes of our statements. Where it answers SQLITE_IGNORE,
 * SQLite compiles them without the write, or with NULL for what is read, and reports nothing.
 * EXPLAIN asks it the same questions, runs nothing, and lists what was compiled. */
#include <string.h>

#include "base/str.h"
#include "store/local/db/damage.h"

/* What EXPLAIN of a text shows. */
struct program {
  bool is_compiled, missing; /* The second means no such table, or too many variables. */
  int reads, binds, inserts; /* opcodes */
  int results;               /* The statement returns so many columns. */
};

typedef struct inquiry {
  sqlite3 *db;
  const char *schema;
  msg_rights rights; /* These are the authorizer's answers so far. */
} inquiry;

/* ---- one statement ---- */

/* Takes `sql`, made by sqlite3_mprintf; NULL: memory is out. */
static int prepare(inquiry *q, char *sql, sqlite3_stmt **out, struct program *p, msg_err *err) {
  const int rc = sql ? sqlite3_prepare_v2(q->db, sql, -1, out, NULL) : SQLITE_NOMEM;
  sqlite3_free(sql);
  *p = (struct program){.is_compiled = rc == SQLITE_OK, .missing = rc == SQLITE_ERROR};
  q->rights.all &= rc != SQLITE_AUTH;
  if (rc == SQLITE_OK || rc == SQLITE_AUTH || rc == SQLITE_ERROR)
    return MSG_OK;
  return msg_local_error(q->db, q->schema, msg_show(q->schema).s, rc, "ask for rights", err);
}

static int explain(inquiry *q, char *sql, struct program *p, msg_err *err) {
  enum { OPCODE = 1, P2 = 3 };
  sqlite3_stmt *stmt = NULL;
  int rc = prepare(q, sql, &stmt, p, err), step = SQLITE_DONE;
  const char *opcode;
  while (stmt && (step = sqlite3_step(stmt)) == SQLITE_ROW &&
         (opcode = (const char *)sqlite3_column_text(stmt, OPCODE))) {
    p->reads += strcmp(opcode, "Column") == 0 || strcmp(opcode, "Rowid") == 0;
    p->binds += strcmp(opcode, "Variable") == 0;
    p->inserts += strcmp(opcode, "Insert") == 0 || strcmp(opcode, "IdxInsert") == 0;
    p->results += strcmp(opcode, "ResultRow") == 0 ? sqlite3_column_int(stmt, P2) : 0;
  }
  if (step == SQLITE_ROW)
    rc = msg_err_nomem(err);
  else if (step != SQLITE_DONE)
    rc = msg_local_error(q->db, q->schema, msg_show(q->schema).s, step, "ask for rights", err);
  sqlite3_finalize(stmt);
  return rc;
}

/* ---- one table ---- */

static int ignored(const char *what, const char *table, msg_err *err) {
  return msg_err_set(err, MSG_AUTH,
                     "the host's authorizer answers SQLITE_IGNORE to %s table %s, so that SQLite "
                     "leaves it out without a word: allow or deny the msg_store tables",
                     what, table);
}

static char *statement(const inquiry *q, const char *start, const char *table, const char *end) {
  return sqlite3_mprintf("%s \"%w\".%s%s", start, q->schema, table, end);
}

static int check_reading(inquiry *q, const char *table, msg_err *err) {
  struct program p;
  const int rc = explain(q, statement(q, "EXPLAIN SELECT * FROM", table, ""), &p, err);
  q->rights.known &= !p.missing;
  return rc == MSG_OK && p.reads < p.results ? ignored("reading", table, err) : rc;
}

/* The names of the columns come from the table itself. */
static int check_updating(inquiry *q, const char *table, msg_err *err) {
  struct program p;
  sqlite3_stmt *all = NULL;
  int rc = prepare(q, statement(q, "SELECT * FROM", table, ""), &all, &p, err);
  if (!all)
    return rc;
  const int columns = sqlite3_column_count(all);
  char *sql = statement(q, "EXPLAIN UPDATE", table, " SET ");
  for (int i = 0; sql && i < columns; i++)
    sql = sqlite3_mprintf("%z%s\"%w\" = ?", sql, i ? "," : "", sqlite3_column_name(all, i));
  sqlite3_finalize(all);
  rc = explain(q, sql, &p, err);
  return rc == MSG_OK && p.is_compiled && p.binds < columns ? ignored("updating", table, err) : rc;
}

static int check_writing(inquiry *q, const char *table, msg_err *err) {
  struct program p;
  int rc = explain(q, statement(q, "EXPLAIN INSERT INTO", table, " DEFAULT VALUES"), &p, err);
  if (rc == MSG_OK && p.is_compiled && p.inserts == 0)
    return ignored("inserting into", table, err);
  return rc == MSG_OK ? check_updating(q, table, err) : rc;
}

/* ---- all tables ---- */

static bool exists(const inquiry *q, const char *table) {
  return sqlite3_table_column_metadata(q->db, q->schema, table, NULL, NULL, NULL, NULL, NULL,
                                       NULL) != SQLITE_ERROR;
}

int msg_local_rights(sqlite3 *db, const char *schema, msg_rights *out, msg_err *err) {
  inquiry q = {db, schema, {.known = true, .all = true}};
  struct program p;
  int rc = MSG_OK;
  for (int i = 0; rc == MSG_OK && q.rights.known && i < MSG_LOCAL_STORE_TABLES; i++) {
    const char *table = msg_local_tables[i];
    if (i >= MSG_LOCAL_NEEDED_TABLES && !exists(&q, table))
      continue;
    rc = check_reading(&q, table, err);
    if (rc == MSG_OK && q.rights.known && (rc = check_writing(&q, table, err)) == MSG_OK)
      /* To DELETE, SQLITE_IGNORE means yes. */
      rc = explain(&q, statement(&q, "EXPLAIN DELETE FROM", table, ""), &p, err);
  }
  if (rc == MSG_OK && !q.rights.known) /* Without tables, only ask whether they may be made. */
    rc = explain(&q, statement(&q, "EXPLAIN CREATE TABLE", "msg_store", "(x)"), &p, err);
  *out = q.rights;
  return rc;
}

int msg_local_check_compiled(msg_local_session *s, const char *sql, msg_err *err) {
  inquiry q = {.db = s->db, .schema = s->schema_raw};
  int rc = MSG_OK;
  for (int i = MSG_LOCAL_NEEDED_TABLES; rc == MSG_OK && i < MSG_LOCAL_STORE_TABLES; i++) {
    const char *table = msg_local_tables[i];
    if (strstr(sql, table) && exists(&q, table) && (rc = check_reading(&q, table, err)) == MSG_OK &&
        strncmp(sql, "SELECT", strlen("SELECT")) != 0)
      rc = check_writing(&q, table, err);
  }
  return rc;
}

/* ---- a connection's first send ---- */

int msg_local_defer_rights(msg_session *lent, msg_err *err) {
  msg_local_session *s = (msg_local_session *)lent;
  inquiry q = {.db = s->db, .schema = s->schema_raw};
  s->rights_deferred = true;
  const int rc = check_reading(&q, "msg_store", err);
  return rc == MSG_OK ? check_reading(&q, "msg_store_message", err) : rc;
}

int msg_local_require_rights(msg_local_session *s, msg_err *err) {
  msg_rights rights;
  return s->rights_deferred ? msg_local_rights(s->db, s->schema_raw, &rights, err) : MSG_OK;
}

int msg_local_check_insert(sqlite3_stmt *insert, const char *table, msg_err *err) {
  return sqlite3_stmt_readonly(insert) ? ignored("inserting into", table, err) : MSG_OK;
}
