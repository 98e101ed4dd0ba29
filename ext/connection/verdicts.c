#include "ext/connection/verdicts.h"

#include <string.h>

#include "base/mem.h"
#include "ext/connection/state.h"

/* A longer text is known by its start and its address. A statement can have a call for every few
 * bytes of its text, so comparing all of it for each call would take quadratic time. */
enum { TEXT_MAX = 16384 };

struct msg_verdict {
  const sqlite3_vtab *table;
  const char *address; /* This is NULL unless the text was cut, and is never followed. */
  int compilations;
  uint64_t schemas;
  int64_t schema_versions;
  bool value;
  char text[];
};

static int compilations(sqlite3_stmt *running) {
  return sqlite3_stmt_status(running, SQLITE_STMTSTATUS_REPREPARE, 0);
}

static sqlite3_stmt *version_query(msg_connection *c, int schema) {
  sqlite3_stmt *stmt = NULL;
  if (schema <= 1) {
    msg_nested_take(c, schema ? MSG_NESTED_TEMP_VERSION : MSG_NESTED_MAIN_VERSION, &stmt, NULL);
    return stmt;
  }
  const char *name = msg_connection_schema(c, schema);
  char *sql = name ? sqlite3_mprintf("PRAGMA \"%w\".schema_version", name) : NULL;
  if (sql)
    msg_nested_prepare(c, sql, &stmt, NULL);
  sqlite3_free(sql);
  return stmt;
}

/* Versions only grow, so their sum shows any change. This takes no lock, because the running
 * statement has these schemas open. A version that cannot be read counts as 0. */
static int64_t schema_versions(msg_connection *c, uint64_t schemas) {
  int64_t sum = 0;
  for (int schema = 0; schemas != 0; schema++, schemas >>= 1) {
    sqlite3_stmt *stmt = schemas & 1 ? version_query(c, schema) : NULL;
    if (stmt && sqlite3_step(stmt) == SQLITE_ROW)
      sum += sqlite3_column_int(stmt, 0);
    msg_nested_give(c, stmt);
  }
  return sum;
}

/* Returns the place that holds this text and table, or NULL. */
static struct msg_verdict **place_of(msg_verdicts *all, const char *sql,
                                     const sqlite3_vtab *table) {
  for (size_t i = 0; i < MSG_VERDICTS_MAX && all->at[i]; i++) {
    const struct msg_verdict *v = all->at[i];
    if (v->table == table && (!v->address || v->address == sql) &&
        strncmp(v->text, sql, TEXT_MAX) == 0)
      return &all->at[i];
  }
  return NULL;
}

const bool *msg_verdict_find(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table) {
  struct msg_verdict **place = place_of(&c->verdicts, sqlite3_sql(running), table);
  const struct msg_verdict *v = place ? *place : NULL;
  const bool holds = v && v->compilations == compilations(running) &&
                     v->schema_versions == schema_versions(c, v->schemas);
  return holds ? &v->value : NULL;
}

int msg_verdict_add(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table,
                    uint64_t schemas, bool verdict, msg_err *err) {
  const char *sql = sqlite3_sql(running);
  const size_t length = strlen(sql), kept = length < TEXT_MAX ? length : TEXT_MAX;
  struct msg_verdict *v = msg_zalloc(sizeof *v + kept + 1);
  if (!v)
    return msg_err_nomem(err);
  v->table = table;
  v->address = kept == TEXT_MAX ? sql : NULL;
  v->compilations = compilations(running);
  v->schemas = schemas;
  v->schema_versions = schema_versions(c, schemas);
  v->value = verdict;
  memcpy(v->text, sql, kept);
  struct msg_verdict **place = place_of(&c->verdicts, sql, table);
  if (!place)
    place = &c->verdicts.at[c->verdicts.next++ % MSG_VERDICTS_MAX];
  msg_free(*place);
  *place = v;
  return MSG_OK;
}

void msg_verdicts_clear(msg_verdicts *verdicts) {
  for (size_t i = 0; i < MSG_VERDICTS_MAX; i++)
    msg_free(verdicts->at[i]);
}
