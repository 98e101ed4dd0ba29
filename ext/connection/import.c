#include "ext/connection/import.h"

#include <string.h>

#include "base/process.h"
#include "ext/connection/files.h"
#include "ext/connection/state.h"

/* The tables whose INSERT sends. Each has one bit in watches_import. */
static const char *const TABLES[] = {"msg_jobs", "msg_messages"};
enum { TABLE_COUNT = sizeof TABLES / sizeof TABLES[0] };

#define ORDINARY_JOBS                                                                              \
  "the database has an ordinary table msg_jobs, whose rows no worker gets: rename that table "     \
  "first, then call msg_open, and then insert its rows into msg_jobs. msg_doctor shows the SQL"

/* The name msg_jobs means our table if SQLite asks that table for a plan. Otherwise the statement
 * runs, which reloads an outdated schema. Its read transaction must not begin in the usual case. */
int msg_import_check_open(msg_connection *c, msg_err *err) {
  if (sqlite3_db_readonly(c->db, "main") || !msg_files_has_table(c->db, NULL, "msg_jobs"))
    return MSG_OK;
  sqlite3_stmt *stmt = NULL;
  c->has_planned_jobs = false;
  sqlite3_prepare_v2(c->db, "SELECT 1 FROM msg_jobs LIMIT 0", -1, &stmt, NULL);
  const bool has_run = stmt && !c->has_planned_jobs && sqlite3_step(stmt) == SQLITE_DONE;
  sqlite3_finalize(stmt);
  return has_run && !c->has_planned_jobs ? msg_err_set(err, MSG_MISUSE, ORDINARY_JOBS) : MSG_OK;
}

/* A program that only inserts into such a table never opens a node, so a trigger refuses for it. */
void msg_import_watch(msg_connection *c, bool has_schema) {
  if (has_schema && msg_import_check_open(c, NULL) != MSG_OK)
    msg_nested_exec(c,
                    "CREATE TEMP TRIGGER msg_ordinary_jobs BEFORE INSERT ON main.msg_jobs WHEN"
                    " 'msg_jobs' IN (SELECT lower(name) FROM main.sqlite_schema) BEGIN"
                    " SELECT RAISE(ABORT, 'msg: MISUSE: " ORDINARY_JOBS "'); END",
                    NULL);
  if (strcmp(msg_process_program(), "sqlite3") != 0)
    return;
  for (unsigned i = 0; i < TABLE_COUNT; i++)
    if (!has_schema || !msg_files_has_table(c->db, "main", TABLES[i]))
      c->watches_import |= 1U << i;
}

/* The shell's way of spelling the definition tells its table from one that a user wrote. */
static int check_table(msg_connection *c, const char *name, msg_err *err) {
  char sql[128], found[2];
  sqlite3_snprintf((int)sizeof sql, sql,
                   "SELECT 1 FROM main.sqlite_schema WHERE sql LIKE 'CREATE TABLE \"%s\"(\n\"%%'",
                   name);
  int rc = msg_nested_text(c, sql, found, sizeof found, err);
  if (rc != MSG_OK || !found[0])
    return rc;
  return msg_err_set(err, MSG_MISUSE,
                     ".import created an ordinary table %s and enqueued nothing: run DROP TABLE "
                     "main.%s; CREATE VIRTUAL TABLE IF NOT EXISTS temp.%s USING %s%s; and import "
                     "again",
                     name, name, name, name, strcmp(name, "msg_jobs") == 0 ? "(topic, value)" : "");
}

int msg_import_check(msg_connection *c, msg_err *err) {
  int rc = MSG_OK;
  for (unsigned i = 0; rc == MSG_OK && i < TABLE_COUNT; i++) {
    if ((c->watches_import & 1U << i) && msg_files_has_table(c->db, "main", TABLES[i])) {
      c->watches_import &= ~(1U << i);
      rc = check_table(c, TABLES[i], err);
    }
  }
  return rc;
}
