#include "ext/functions/stray_jobs.h"

#include <string.h>

#include "base/str.h"
#include "ext/connection/nested.h"
#include "model/options.h"

/* Lists the ordinary table's columns that a send takes, or nothing if topic or value is missing. */
static int list_columns(msg_connection *c, char *out, size_t size, msg_err *err) {
  msg_str sql = MSG_STR_INIT;
  msg_str_append(&sql, "SELECT iif(sum(lower(name) IN ('topic', 'value')) = 2,"
                       " group_concat('\"' || name || '\"', ', '), NULL)"
                       " FROM pragma_table_info('msg_jobs', 'main')"
                       " WHERE lower(name) IN ('topic', 'value', 'options'");
  for (size_t i = 0; msg_send_option_help(i).name; i++) {
    msg_option_help option = msg_send_option_help(i);
    /* A column named id usually holds row numbers, which a send would refuse. */
    if (strcmp(option.function, "msg_enqueue") == 0 && strcmp(option.name, "id") != 0)
      msg_str_appendf(&sql, ", '%s'", option.name);
  }
  msg_str_append(&sql, ")");
  int rc = sql.nomem ? msg_err_nomem(err) : msg_nested_text(c, sql.s, out, size, err);
  msg_str_clear(&sql);
  return rc;
}

int msg_doctor_stray_jobs(msg_connection *c, msg_doctor_fn fn, void *arg, msg_err *err) {
  char columns[512] = "", count[24], copy[48];
  int rc = list_columns(c, columns, sizeof columns, err);
  if (rc == MSG_OK && columns[0])
    rc = msg_nested_text(c, "SELECT count(*) FROM main.msg_jobs", count, sizeof count, err);
  if (rc == MSG_OK && columns[0]) /* The rows of an earlier copy must not be inserted again. */
    rc = msg_nested_text(c,
                         "SELECT 'msg_jobs_copy' || iif(max(lower(name) = 'msg_jobs_copy'), '_' || "
                         "max(rowid), '') FROM main.sqlite_schema",
                         copy, sizeof copy, err);
  if (rc != MSG_OK || !columns[0]) /* An unreadable table must not suppress the other findings. */
    return rc == MSG_NOMEM || rc == MSG_INTERRUPTED ? rc : MSG_OK;
  /* The SQL deletes nothing, because newer shells continue after a failed statement. Without the
   * pragma, SQLite would redirect the user's triggers and views to the new name. */
  char *advice = sqlite3_mprintf(
      "These rows are in an ordinary table named msg_jobs, where no worker sees them. "
      "If msg_open has failed, repeat it before the last of these statements. "
      "To enqueue the rows and keep a copy, run this as one line: "
      "PRAGMA legacy_alter_table = ON; ALTER TABLE main.msg_jobs RENAME TO %s; "
      "PRAGMA legacy_alter_table = OFF; "
      "INSERT INTO msg_jobs(%s) SELECT %s FROM main.%s;",
      copy, columns, columns, copy);
  rc = advice ? fn(arg, "jobs outside the queue", count, advice) : msg_err_nomem(err);
  sqlite3_free(advice);
  return rc;
}
