#include "ext/connection/checked.h"

#include <string.h>

#include "base/mem.h"
#include "ext/connection/state.h"

/* A longer text is known by its start and its address. A statement can have a call for every few
 * bytes of its text, so comparing all of it for each call would take quadratic time. */
enum { TEXT_MAX = 16384 };

struct msg_checked_statement {
  const sqlite3_vtab *table;
  const char *address; /* This is NULL unless the text was cut, and is never followed. */
  int compilations;
  bool uses_main;
  int schema_version;
  char text[];
};

static int compilations(sqlite3_stmt *running) {
  return sqlite3_stmt_status(running, SQLITE_STMTSTATUS_REPREPARE, 0);
}

/* This takes no lock, because the running statement has main open. It returns 0 if it fails. */
static int schema_version(msg_connection *c) {
  sqlite3_stmt *stmt;
  if (msg_nested_take(c, MSG_NESTED_SCHEMA_VERSION, &stmt, NULL) != MSG_OK)
    return 0;
  const int version = sqlite3_step(stmt) == SQLITE_ROW ? sqlite3_column_int(stmt, 0) : 0;
  msg_nested_give(c, stmt);
  return version;
}

/* Returns the place that holds this text and table, or NULL. */
static struct msg_checked_statement **find(msg_checked *checked, const char *sql,
                                           const sqlite3_vtab *table) {
  for (size_t i = 0; i < MSG_CHECKED_MAX && checked->at[i]; i++) {
    const struct msg_checked_statement *s = checked->at[i];
    if (s->table == table && (!s->address || s->address == sql) &&
        strncmp(s->text, sql, TEXT_MAX) == 0)
      return &checked->at[i];
  }
  return NULL;
}

bool msg_checked_has(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table) {
  struct msg_checked_statement **s = find(&c->checked, sqlite3_sql(running), table);
  return s && (*s)->compilations == compilations(running) &&
         (!(*s)->uses_main || (*s)->schema_version == schema_version(c));
}

int msg_checked_add(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table,
                    bool uses_main, msg_err *err) {
  const char *sql = sqlite3_sql(running);
  const size_t length = strlen(sql), kept = length < TEXT_MAX ? length : TEXT_MAX;
  struct msg_checked_statement *s = msg_zalloc(sizeof *s + kept + 1);
  if (!s)
    return msg_err_nomem(err);
  s->table = table;
  s->address = kept == TEXT_MAX ? sql : NULL;
  s->compilations = compilations(running);
  s->uses_main = uses_main;
  s->schema_version = uses_main ? schema_version(c) : 0;
  memcpy(s->text, sql, kept);
  struct msg_checked_statement **place = find(&c->checked, sql, table);
  if (!place)
    place = &c->checked.at[c->checked.next++ % MSG_CHECKED_MAX];
  msg_free(*place);
  *place = s;
  return MSG_OK;
}

void msg_checked_clear(msg_checked *checked) {
  for (size_t i = 0; i < MSG_CHECKED_MAX; i++)
    msg_free(checked->at[i]);
}
