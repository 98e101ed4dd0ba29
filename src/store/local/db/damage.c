#include "store/local/db/damage.h"

#include "base/str.h"

/* clang-format off */
const char *const msg_local_tables[] = {
    /* These hold nothing that has to outlast the running processes. */
    "msg_store", "msg_store_holder", "msg_store_node",
    /* A tool's copy of these, or of those above, works because they need only a primary key. */
    "msg_store_claim", "msg_store_floor", "msg_store_key", "msg_store_lane", "msg_store_listener",
    "msg_store_ready", "msg_store_seen",
    "msg_store_message",
    /* These are created on first use. */
    "msg_store_counter", "msg_store_dependency", "msg_store_depth", "msg_store_depth_message",
    "msg_store_depth_sender", "msg_store_lapsed", "msg_store_progress", "msg_store_record",
    "msg_store_run", "msg_store_step", "msg_store_undecided", "msg_store_outbox", NULL};
/* clang-format on */

/* So many tables at the start of the list are of each kind. */
enum { WITHOUT_DATA = 3, WORK_AS_COPY = 10 };
static_assert(sizeof msg_local_tables / sizeof *msg_local_tables == MSG_LOCAL_STORE_TABLES + 2);

static int note_data(msg_local_session *s, const char *table, msg_local_damage *out, msg_err *err) {
  char sql[64];
  sqlite3_stmt *stmt = NULL;
  bool row = false;
  sqlite3_snprintf((int)sizeof sql, sql, "SELECT 1 FROM @.%s", table);
  int code = msg_schema_prepare(s->db, s->schema, sql, 0, &stmt);
  int rc = code == SQLITE_OK ? msg_local_step(s, stmt, &row, err)
                             : msg_local_fail(s, code, s->what, err);
  sqlite3_finalize(stmt);
  if (row)
    out->filled = table;
  return rc;
}

int msg_local_find_damage(msg_local_session *s, msg_local_damage *out, msg_err *err) {
  /* The columns tell whether the table exists, is a tool's copy, and is needed by our triggers.
   * Our definitions have the parenthesis right after the name, where tools put a quote or space. */
  static const char sql[] = "SELECT max(name = ?1), max(name = ?1 AND NOT instr(sql, name || '(')),"
                            " max(type = 'trigger' AND instr(sql, ' ' || ?1 || ' '))"
                            " FROM @.sqlite_schema WHERE substr(name, 1, 9) = 'msg_store'";
  sqlite3_stmt *snapshot = NULL;
  bool row, has_version = false;
  int needed_tables = 0;
  *out = (msg_local_damage){0};
  int rc = msg_local_stmt(s, "SELECT 1 UNION ALL SELECT 1 FROM @.sqlite_schema", &snapshot, err);
  if (rc == MSG_OK)
    rc = msg_local_step(s, snapshot, &row, err);
  for (int i = 0; rc == MSG_OK && i < MSG_LOCAL_STORE_TABLES; i++) {
    const char *table = msg_local_tables[i];
    sqlite3_stmt *stmt = NULL;
    if ((rc = msg_local_stmt(s, sql, &stmt, err)) != MSG_OK)
      break;
    msg_local_bind_text(stmt, 1, table);
    rc = msg_local_step(s, stmt, &row, err);
    bool exists = sqlite3_column_int(stmt, 0), copied = sqlite3_column_int(stmt, 1);
    bool missing = !exists && (i < MSG_LOCAL_NEEDED_TABLES || sqlite3_column_int(stmt, 2));
    msg_local_done(s, stmt);
    has_version |= exists && i == 0;
    needed_tables += exists && i < MSG_LOCAL_NEEDED_TABLES;
    out->needs_drop |= (copied && i >= WORK_AS_COPY) || (missing && i >= MSG_LOCAL_NEEDED_TABLES);
    if (!out->missing && (missing || copied)) {
      out->table = table;
      out->missing = missing;
    }
    if (rc == MSG_OK && exists && i >= WITHOUT_DATA && !out->filled)
      rc = note_data(s, table, out, err);
  }
  msg_local_done(s, snapshot);
  /* A single empty table with one of our names may be the user's, so it is no store. */
  if (needed_tables == 0 || (needed_tables == 1 && !has_version && !out->filled))
    *out = (msg_local_damage){0};
  return rc;
}

int msg_local_check_tables(msg_local_session *s, msg_local_damage *out, msg_err *err) {
  int rc = MSG_OK, found = 0;
  *out = (msg_local_damage){0};
  for (int i = 0; rc == MSG_OK && i < MSG_LOCAL_NEEDED_TABLES; i++) {
    bool exists;
    rc = msg_local_has_table(s, msg_local_tables[i], &exists, err);
    found += exists;
  }
  if (rc != MSG_OK || found == 0 || found == MSG_LOCAL_NEEDED_TABLES)
    return rc;
  rc = msg_local_find_damage(s, out, err);
  return rc == MSG_OK && out->table && out->filled ? msg_local_damage_error(s, out, err) : rc;
}

int msg_local_damage_error(const msg_local_session *s, const msg_local_damage *damage,
                           msg_err *err) {
  const char *fault = damage->missing ? "is missing" : "was re-created by a schema tool";
  if (damage->filled)
    return msg_err_set(err, MSG_CORRUPT,
                       "table %s of schema %s %s, and %s holds data: restore a backup, or save "
                       "that data and drop all msg_store tables except msg_store_outbox",
                       damage->table, msg_show(s->schema_raw).s, fault, damage->filled);
  return msg_err_set(err, MSG_CORRUPT,
                     "table %s of schema %s %s: run SELECT msg_create_tables() as a statement of "
                     "its own, and make your schema tool ignore the msg_store tables",
                     damage->table, msg_show(s->schema_raw).s, fault);
}
