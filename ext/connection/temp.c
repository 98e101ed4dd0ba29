#include "ext/connection/temp.h"

#include <string.h>

#include "base/hash.h"
#include "base/str.h"
#include "ext/connection/state.h"
#include "ext/host/program.h"

/* Modules that get a table of the same name in temp. Do not add to this list: a table in temp hides
 * a user's table of that name in every other schema. All other modules are only eponymous, and
 * SQLite resolves such a name last. */
static const char *const TABLES[] = {
    "msg_messages", "msg_await", "msg_claim",    "msg_request",   "msg_queues",
    "msg_topics",   "msg_locks", "msg_lanes",    "msg_listeners", "msg_participants",
    "msg_cursors",  "msg_stats", "msg_settings", "msg_doctor",    NULL,
};

/* A running statement that temp DDL may break. `restart`: it is the one to be run anew. */
static bool is_noisy(msg_connection *c, sqlite3_stmt *s, bool restart, bool *opens) {
  msg_program program = {0};
  const char *sql = sqlite3_sql(s);
  if (!sql || !sqlite3_stmt_readonly(s) || sqlite3_stmt_isexplain(s))
    return true;
  uint64_t hash = msg_hash_text(MSG_HASH_INIT, sql) + restart;
  if (c->noisy == hash)
    return true;
  if (msg_program_visit(c->db, s, &program, NULL, NULL) == SQLITE_OK &&
      (program.results <= 1 || !restart) && (!program.opens || restart)) {
    *opens = *opens || program.opens;
    return false;
  }
  c->noisy = hash;
  return true;
}

/* Would temp DDL disturb nobody? It expires every statement, and a running one that then opens a
 * table fails. `restart`: the only running one will be run anew, so what it opens does not matter;
 * but it must not have given rows. */
static bool is_quiet(msg_connection *c, bool restart) {
  int busy = 0;
  bool opens = false;
  for (sqlite3_stmt *s = sqlite3_next_stmt(c->db, NULL); s; s = sqlite3_next_stmt(c->db, s)) {
    if (!sqlite3_stmt_busy(s))
      continue;
    if (is_noisy(c, s, restart, &opens))
      return false;
    busy++;
  }
  return !opens || busy == 1;
}

static int create_tables(msg_connection *c, msg_err *err) {
  msg_str sql = MSG_STR_INIT;
  for (const char *const *name = TABLES; *name; name++)
    msg_str_appendf(&sql, "CREATE VIRTUAL TABLE IF NOT EXISTS temp.%s USING %s;", *name, *name);
  /* Last: that it is connected tells that all are there. */
  msg_str_append(&sql, "CREATE VIRTUAL TABLE IF NOT EXISTS temp.msg_outbox USING msg_outbox;"
                       "SELECT 1 FROM temp.msg_outbox");
  int rc = sql.nomem ? msg_err_nomem(err) : msg_nested_exec(c, sql.s, err);
  msg_str_clear(&sql);
  return rc;
}

/* After a refusal (query_only, an authorizer, a table of that name), eponymous modules serve. */
static int allow_refusal(int rc, const msg_err *cause, msg_err *err) {
  if (rc != MSG_NOMEM && rc != MSG_INTERRUPTED)
    return MSG_OK;
  return msg_err_copy(err, rc, cause);
}

int msg_temp_tables_make(msg_connection *c, bool *created, msg_err *err) {
  if (created)
    *created = false;
  if (c->temp_up || !is_quiet(c, created != NULL))
    return MSG_OK;
  msg_err own = MSG_ERR_INIT;
  int rc = create_tables(c, &own);
  if (rc == MSG_OK && created)
    *created = c->temp_up;
  return allow_refusal(rc, &own, err);
}

int msg_temp_watch_make(msg_connection *c, bool *created, msg_err *err) {
  *created = false;
  if (!is_quiet(c, true))
    return MSG_OK;
  msg_err own = MSG_ERR_INIT;
  const int rc = msg_nested_exec(c, "CREATE VIRTUAL TABLE temp.msg_watch USING msg_watch", &own);
  *created = rc == MSG_OK;
  return allow_refusal(rc, &own, err);
}

/* Reading a new or encrypted database by SQL would preempt its PRAGMA encoding or PRAGMA key. */
static bool has_plain_header(sqlite3 *db) {
  static const char MAGIC[] = "SQLite format 3";
  char header[sizeof MAGIC];
  sqlite3_file *file = NULL;
  return sqlite3_file_control(db, "main", SQLITE_FCNTL_FILE_POINTER, &file) == SQLITE_OK && file &&
         file->pMethods && file->pMethods->xRead(file, header, sizeof header, 0) == SQLITE_OK &&
         memcmp(header, MAGIC, sizeof MAGIC) == 0;
}

bool msg_temp_tables_preload(msg_connection *c) {
  sqlite3_stmt *stmt = NULL;
  bool has_schema =
      sqlite3_get_autocommit(c->db) && has_plain_header(c->db) &&
      sqlite3_prepare_v2(c->db, "SELECT 1 FROM main.sqlite_schema", -1, &stmt, NULL) == SQLITE_OK &&
      sqlite3_step(stmt) == SQLITE_ROW;
  sqlite3_finalize(stmt);
  if (has_schema && is_quiet(c, false))
    msg_nested_exec(c,
                    "CREATE VIRTUAL TABLE temp.msg_claim USING msg_claim;"
                    "CREATE VIRTUAL TABLE temp.msg_await USING msg_await;"
                    "CREATE VIRTUAL TABLE temp.msg_request USING msg_request",
                    NULL);
  return has_schema;
}
