#include "store/local/outbox/changes.h"

#include <stdio.h>
#include <string.h>

typedef struct answer {
  char text[24]; /* This is empty if the pragma returned no row. */
} answer;

static int note_answer(void *arg, int columns, char **values, char **names) {
  answer *out = arg;
  (void)names;
  (void)snprintf(out->text, sizeof out->text, "%s", columns > 0 && values[0] ? values[0] : "");
  return 0;
}

static int ask(sqlite3 *host, const char *schema, const char *pragma, answer *out) {
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".%s", schema, pragma);
  out->text[0] = '\0';
  int code = sql ? sqlite3_exec(host, sql, note_answer, out, NULL) : SQLITE_NOMEM;
  sqlite3_free(sql);
  return code == SQLITE_AUTH ? SQLITE_OK : code;
}

static bool has_open_journal(sqlite3 *host, const char *schema) {
  sqlite3_file *journal = NULL;
  sqlite3_file_control(host, schema, SQLITE_FCNTL_JOURNAL_POINTER, (void *)&journal);
  return journal && journal->pMethods;
}

int msg_local_schema_changed(sqlite3 *host, const char *schema, bool *out) {
  answer pages, mode;
  *out = false;
  /* Locking an empty file writes its header page, but a file of one page has no table. */
  int code = ask(host, schema, "page_count", &pages);
  if (code != SQLITE_OK || strcmp(pages.text, "1") == 0)
    return code;
  code = ask(host, schema, "journal_mode", &mode);
  *out = true;
  if (code != SQLITE_OK || !mode.text[0])
    return code;
  /* SQLite opens a rollback journal at the first change. It may stay open after a commit. */
  if (strcmp(mode.text, "off") != 0 && !has_open_journal(host, schema)) {
    *out = false;
    return SQLITE_OK;
  }
  /* A transaction can never switch WAL mode on or off. SQLite refuses that with an error while the
   * file is unchanged, and ignores the request after the first change. */
  bool wal = strcmp(mode.text, "wal") == 0;
  code = ask(host, schema, wal ? "journal_mode = delete" : "journal_mode = wal", &mode);
  *out = code != SQLITE_ERROR;
  return *out ? code : SQLITE_OK;
}

int msg_local_schema_syncs(sqlite3 *host, const char *schema, bool *out) {
  answer level, mode = {""};
  int code = ask(host, schema, "synchronous", &level);
  if (code == SQLITE_OK && strcmp(level.text, "2") == 0)
    code = ask(host, schema, "journal_mode", &mode);
  *out = strcmp(level.text, "3") == 0 || (mode.text[0] && strcmp(mode.text, "delete") != 0);
  return code;
}

bool msg_local_is_query_only(sqlite3 *host, bool if_forbidden) {
  answer on;
  return ask(host, "main", "query_only", &on) != SQLITE_OK ||
         (on.text[0] ? on.text[0] == '1' : if_forbidden);
}
