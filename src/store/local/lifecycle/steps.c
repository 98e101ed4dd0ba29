#include "store/local/lifecycle/steps.h"

#include "store/local/db/reading.h"
#include "store/local/lifecycle/move.h"

const char msg_local_steps_sql[] =
    "CREATE TABLE IF NOT EXISTS @.msg_store_step(seq INTEGER PRIMARY KEY, id TEXT, sent_at INTEGER,"
    " name TEXT, token TEXT, recorded_at INTEGER, json INTEGER, result, UNIQUE(id, sent_at, name));"
    "CREATE TABLE IF NOT EXISTS @.msg_store_progress(id TEXT PRIMARY KEY, token TEXT, value TEXT)"
    " WITHOUT ROWID;";

#define BY_ID " FROM @.msg_store_step INDEXED BY sqlite_autoindex_msg_store_step_1 WHERE id = ?1"

static const char SQL_TRIGGER[] =
    "CREATE TRIGGER IF NOT EXISTS @.msg_store_step_delete AFTER DELETE ON msg_store_message"
    " WHEN old.exclusive BEGIN DELETE FROM msg_store_step WHERE id = old.id;"
    " DELETE FROM msg_store_progress WHERE id = old.id; END";

static int run_scripts(msg_local_session *s, msg_err *err) {
  const char *what = "create the tables for steps";
  int rc = msg_local_script(s, msg_local_steps_sql, what, err);
  return rc == MSG_OK ? msg_local_script(s, SQL_TRIGGER, what, err) : rc;
}

/* The search starts at the end of the schema, where the trigger usually is. */
static int create_tables(msg_local_session *s, msg_err *err) {
  static const char sql[] =
      "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_step_delete' ORDER BY rowid DESC";
  bool exist = false;
  int rc = msg_local_has_row(s, sql, &exist, err);
  return rc != MSG_OK || exist ? rc : msg_local_create(s, run_scripts, err);
}

/* --- steps --------------------------------------------------------------------------------- */

/* Converts a job's timestamp to the column sent_at, or back. The column is negative for a signal,
 * so that no query takes the row for a step of the job. */
static int64_t convert_sent_at(int64_t value, bool is_signal) {
  return is_signal ? -1 - value : value;
}

typedef struct listing {
  const msg_step_filter *filter;
  msg_step_fn fn;
  void *arg;
} listing;

#define COLUMNS "SELECT id, sent_at, name, token, recorded_at, json, iif(?4, NULL, result)"
enum { ID, SENT_AT, NAME, TOKEN, RECORDED_AT, JSON, RESULT };

static int pass_row(const listing *l, sqlite3_stmt *row, msg_err *err) {
  const char *id = (const char *)sqlite3_column_text(row, ID);
  const char *token = (const char *)sqlite3_column_text(row, TOKEN);
  bool is_signal = l->filter->signals;
  msg_step step = {.sent_ms = convert_sent_at(sqlite3_column_int64(row, SENT_AT), is_signal),
                   .is_signal = is_signal,
                   .name = (const char *)sqlite3_column_text(row, NAME),
                   .recorded_ms = sqlite3_column_int64(row, RECORDED_AT)};
  if (!id || !token || !step.name)
    return msg_err_nomem(err);
  if (is_signal != (token[0] == '\0'))
    return MSG_OK;
  sqlite3_snprintf(sizeof step.token, step.token, "%s", token);
  int rc = msg_local_value(sqlite3_column_value(row, RESULT), &step.result, err);
  step.result.json = step.result.type == MSG_TEXT && sqlite3_column_int(row, JSON) != 0;
  return rc == MSG_OK && msg_oid_parse(id, &step.id) ? l->fn(l->arg, &step, err) : rc;
}

static int list_work(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql_all[] = COLUMNS " FROM @.msg_store_step NOT INDEXED";
  static const char sql_job[] = COLUMNS BY_ID " ORDER BY seq";
  static const char sql_one[] = COLUMNS BY_ID " AND sent_at = ?2 AND name = ?3";
  const listing *l = arg;
  const msg_step_filter *f = l->filter;
  bool exists = false;
  int rc = msg_local_has_table(s, "msg_store_step", &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  sqlite3_stmt *stmt = NULL;
  const char *sql = f->name ? sql_one : sql_job;
  rc = msg_local_bound(s, f->id ? sql : sql_all, &stmt, err, "diti", f->id ? f->id : &(msg_oid){0},
                       convert_sent_at(f->sent_ms, f->signals), f->name, (int64_t)f->omits_results);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK)
    rc = pass_row(l, stmt, err);
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_steps_list(msg_session *base, const msg_step_filter *filter, msg_step_fn fn,
                         void *arg, msg_err *err) {
  return msg_local_read((msg_local_session *)base, "msg_steps", list_work,
                        &(listing){filter, fn, arg}, err);
}

static int note_found(void *found, const msg_step *step, msg_err *err) {
  (void)step, (void)err;
  *(bool *)found = true;
  return MSG_OK;
}

int msg_local_steps_has_signal(msg_local_session *s, const msg_oid *id, int64_t sent_ms,
                               const char *name, bool *out, msg_err *err) {
  const msg_step_filter filter = {id, name, sent_ms, .omits_results = true, .signals = true};
  *out = false;
  return list_work(s, &(listing){&filter, note_found, out}, err);
}

int msg_local_steps_insert(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "INSERT INTO @.msg_store_step VALUES(NULL, ?, ?, ?, ?, ?, ?, ?)";
  const msg_step *step = arg;
  sqlite3_stmt *stmt = NULL;
  int rc = create_tables(s, err);
  if (rc != MSG_OK ||
      (rc = msg_local_bound(s, sql, &stmt, err, "dittii", &step->id,
                            convert_sent_at(step->sent_ms, step->is_signal), step->name,
                            step->token, step->recorded_ms, (int64_t)step->result.json)) != MSG_OK)
    return rc;
  int code = msg_local_bind_value(stmt, sqlite3_bind_parameter_count(stmt), &step->result);
  if (code == SQLITE_OK)
    return msg_local_run(s, stmt, err);
  rc = msg_local_fail(s, code, s->what, err);
  msg_local_done(s, stmt);
  return rc;
}

int msg_local_steps_put(msg_session *base, const msg_step *step, msg_err *err) {
  return msg_local_quiet_write((msg_local_session *)base, "msg_steps", true, msg_local_steps_insert,
                               (void *)step, err);
}

typedef struct removal {
  const msg_step *steps;
  size_t n;
} removal;

static int remove_work(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "DELETE" BY_ID " AND sent_at = ?2 AND name = ?3";
  const removal *r = arg;
  bool exists = false;
  int rc = msg_local_has_table(s, "msg_store_step", &exists, err);
  for (const msg_step *step = r->steps; rc == MSG_OK && step < r->steps + r->n; step++) {
    msg_local_item job;
    rc = msg_local_item_find(s, &step->id, &job, err);
    if (rc == MSG_NOTFOUND ||
        (rc == MSG_OK && (job.state != MSG_LOCAL_DEAD || job.sent_ms != step->sent_ms)))
      return msg_step_refuse_removal(step, err);
    if (rc == MSG_OK && exists)
      rc = msg_local_exec(s, sql, NULL, err, "dit", &step->id,
                          convert_sent_at(step->sent_ms, step->is_signal), step->name);
  }
  return rc;
}

int msg_local_steps_remove(msg_session *base, const msg_step *steps, size_t n, msg_err *err) {
  return msg_local_quiet_write((msg_local_session *)base, "msg_steps", true, remove_work,
                               &(removal){steps, n}, err);
}

/* --- progress ------------------------------------------------------------------------------ */

int msg_local_progress_put(msg_local_session *s, const msg_oid *id, const char *token,
                           const char *value, msg_err *err) {
  static const char sql[] = "INSERT OR REPLACE INTO @.msg_store_progress VALUES(?, ?, ?)";
  int rc = create_tables(s, err);
  return rc == MSG_OK ? msg_local_exec(s, sql, NULL, err, "dtt", id, token, value) : rc;
}

int msg_local_progress_read(msg_local_session *s, const msg_oid *id, const char *token, char **out,
                            msg_err *err) {
  static const char sql[] = "SELECT value FROM @.msg_store_progress WHERE id = ?1 AND token = ?2";
  bool exists = false, nomem = false;
  int rc = token[0] ? msg_local_has_table(s, "msg_store_progress", &exists, err) : MSG_OK;
  if (rc != MSG_OK || !exists)
    return rc;
  sqlite3_stmt *stmt = NULL;
  rc = msg_local_first(s, sql, &stmt, err, "dt", id, token);
  if (rc == MSG_OK)
    *out = msg_local_column_dup(stmt, 0, &nomem);
  msg_local_done(s, stmt);
  if (nomem)
    return msg_err_nomem(err);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}
