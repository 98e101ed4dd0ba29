#include "ext/connection/import.h"

#include <string.h>

#include "base/process.h"
#include "ext/connection/state.h"

/* This looks at the cached schema, so it starts no read transaction. */
static bool has_table(sqlite3 *db) {
  return sqlite3_table_column_metadata(db, "main", "msg_jobs", NULL, NULL, NULL, NULL, NULL,
                                       NULL) == SQLITE_OK;
}

void msg_import_watch(msg_connection *c, bool has_schema) {
  c->watches_import =
      strcmp(msg_process_program(), "sqlite3") == 0 && !(has_schema && has_table(c->db));
}

int msg_import_check(msg_connection *c, msg_err *err) {
  /* The shell's way of spelling the definition tells its table from one that a user wrote. */
  static const char SQL[] =
      "SELECT 1 FROM main.sqlite_schema WHERE sql LIKE 'CREATE TABLE \"msg_jobs\"(\n\"%'";
  char found[2];
  if (!c->watches_import || !has_table(c->db))
    return MSG_OK;
  c->watches_import = false;
  int rc = msg_nested_text(c, SQL, found, sizeof found, err);
  if (rc != MSG_OK || !found[0])
    return rc;
  return msg_err_set(err, MSG_MISUSE,
                     ".import created an ordinary table msg_jobs and enqueued nothing: run DROP "
                     "TABLE main.msg_jobs; CREATE VIRTUAL TABLE temp.msg_jobs USING msg_jobs; and "
                     "import again");
}
