#include "ext/connection/intake.h"

#include "base/mem.h"
#include "ext/connection/state.h"

/* These decide how durable a commit is, what stays in the file, and what a DELETE sets off. */
static const char *const PRAGMAS[] = {
    "synchronous",        "fullfsync",     "checkpoint_fullfsync", "wal_autocheckpoint",
    "journal_size_limit", "secure_delete", "foreign_keys",         "trusted_schema",
};

static int copy_pragmas(msg_intake *intake, msg_err *err) {
  for (size_t i = 0; i < sizeof PRAGMAS / sizeof PRAGMAS[0]; i++) {
    char value[24] = "", *sql = sqlite3_mprintf("PRAGMA \"%w\".%s", intake->schema, PRAGMAS[i]);
    int rc =
        sql ? msg_nested_text(intake->host, sql, value, sizeof value, err) : msg_err_nomem(err);
    sqlite3_free(sql);
    if (rc != MSG_OK)
      return rc;
    if (value[0])
      msg_str_appendf(&intake->pragmas, "PRAGMA %s = %s;", PRAGMAS[i], value);
  }
  return intake->pragmas.nomem ? msg_err_nomem(err) : MSG_OK;
}

int msg_intake_connect(msg_intake *intake, msg_err *err) {
  msg_opened *o = intake->node;
  sqlite3 *host = intake->host->db;
  if (o->channel && !intake->settings.outbox)
    return msg_err_set(err, MSG_INVALID,
                       "intake on MongoDB needs the outbox: leave the setting outbox on");
  if (sqlite3_db_readonly(host, intake->schema) == 1 ||
      (o->rights_known && o->adapter->allows_aside && !o->adapter->allows_aside(o)))
    return msg_err_set(err, MSG_READONLY,
                       "intake changes the file, but this connection is read-only or restricted by "
                       "an authorizer: give the setting to another connection");
  if (intake->db)
    return MSG_OK;
  int rc = intake->reopen(host, intake->schema, &intake->db, err);
  if (rc == MSG_OK)
    rc = copy_pragmas(intake, err);
  if (rc != MSG_OK)
    msg_intake_disconnect(intake);
  return rc;
}

void msg_intake_disconnect(msg_intake *intake) {
  if (!intake)
    return;
  if (intake->sender)
    intake->sender->announced = false; /* Only the host's connection withdraws the node. */
  sqlite3_close_v2(intake->db);
  intake->db = NULL;
  intake->sender = NULL;
  msg_str_clear(&intake->pragmas);
}

void msg_intake_free(msg_intake *intake) {
  if (!intake)
    return;
  msg_intake_disconnect(intake);
  msg_settings_clear(&intake->settings);
  msg_free(intake->scan.full);
  msg_free(intake->target);
  msg_free(intake);
}

int msg_intake_check_table(const msg_intake *intake, sqlite3 *db, msg_err *err) {
  const char *table = intake->settings.intake, *type = NULL;
  int is_key = 0;
  char *sql =
      sqlite3_mprintf("SELECT id, topic, value, options, error, _rowid_ FROM \"%w\".\"%w\" LIMIT 0",
                      intake->schema, table);
  int code = sql ? sqlite3_exec(db, sql, NULL, NULL, NULL) : SQLITE_NOMEM;
  sqlite3_free(sql);
  if (code == SQLITE_ERROR && sqlite3_strglob("no such table: *", sqlite3_errmsg(db)) == 0)
    return msg_err_set(err, MSG_NOTFOUND,
                       "the intake table '%s' does not exist: run the migration that creates it, "
                       "or correct the setting intake",
                       msg_show(table).s);
  if (code == SQLITE_OK) /* This call fails for a view. */
    code = sqlite3_table_column_metadata(db, intake->schema, table, "id", &type, NULL, NULL,
                                         &is_key, NULL);
  if (code != SQLITE_OK && code != SQLITE_ERROR)
    return msg_sqlite_fail(db, code, "intake", err);
  if (is_key && type && sqlite3_stricmp(type, "INTEGER") == 0)
    return MSG_OK;
  return msg_err_set(err, MSG_INVALID,
                     "'%s' cannot be the intake table: name an ordinary table of your own that has "
                     "the columns id INTEGER PRIMARY KEY, topic, value, options and error",
                     msg_show(table).s);
}
