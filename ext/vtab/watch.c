/* watch.c - the table-valued function msg_watch, which shows the traffic of a queue.
 *
 * A cursor takes a row from the node's watch only when it steps to it, so LIMIT leaves the others
 * for the next call. It keeps its rows, because the planner may run it again. */
#include <string.h>

#include "base/mem.h"
#include "engine/monitor/traffic.h"
#include "ext/connection/nested.h"
#include "ext/connection/temp.h"
#include "ext/convert/field.h"
#include "ext/host/values.h"
#include "ext/transaction/aside.h"
#include "ext/vtab/snapshot.h"

enum { EVENT, AT, ID, TOPIC, KIND, ACTOR, VALUE, MSG, MAP, RECIPIENTS, IN_ANSWER_TO, COLUMNS };
enum { ARGUMENTS = 2, EXTRA = COLUMNS + ARGUMENTS }; /* The hidden columns follow the others. */
enum { HAS_PATTERN = 1, HAS_TIMEOUT = 2 };           /* These are the bits of a plan's number. */

typedef struct watch_table {
  msg_snapshot_table base;
  bool in_temp;
} watch_table;

typedef struct watch_cursor {
  sqlite3_vtab_cursor base;
  msg_opened *opened; /* Its `readers` keep it open. This is NULL until there was a call. */
  char *pattern;
  msg_traffic_row *rows;
  size_t at, n, cap;
} watch_cursor;

static int watch_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  const int rc = msg_snapshot_connect(db, aux, argc, argv, sizeof(watch_table), out, text);
  if (rc == SQLITE_OK) {
    ((watch_table *)*out)->in_temp = sqlite3_stricmp(argv[1], "temp") == 0;
    sqlite3_vtab_config(db, SQLITE_VTAB_DIRECTONLY);
  }
  return rc;
}

static int watch_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  (void)table;
  *out = msg_zalloc(sizeof(watch_cursor));
  return *out ? SQLITE_OK : SQLITE_NOMEM;
}

static void reset(watch_cursor *c) {
  if (c->opened)
    c->opened->readers--;
  for (size_t i = 0; i < c->n; i++)
    msg_message_clear(&c->rows[i].message);
  msg_free(c->rows);
  msg_free(c->pattern);
  *c = (watch_cursor){.base = c->base};
}

static int watch_close(sqlite3_vtab_cursor *cursor) {
  reset((watch_cursor *)cursor);
  msg_free(cursor);
  return SQLITE_OK;
}

/* --- waiting ------------------------------------------------------------------------------- */

static bool is_file(msg_connection *c, const char *schema) {
  const char *name = sqlite3_db_filename(msg_connection_db(c), schema);
  return name && name[0];
}

/* With a rollback journal, even a reader keeps all other connections from committing. */
static int check_read_lock(msg_connection *c, const char *schema, msg_call *call, msg_err *err) {
  if (!is_file(c, schema) || sqlite3_txn_state(msg_connection_db(c), schema) == SQLITE_TXN_NONE)
    return MSG_OK;
  char mode[16], *sql = sqlite3_mprintf("PRAGMA \"%w\".journal_mode", schema);
  const int rc = sql ? msg_nested_text(c, sql, mode, sizeof mode, err) : msg_err_nomem(err);
  sqlite3_free(sql);
  call->blind |= rc == MSG_OK && strcmp(mode, "wal") != 0;
  return rc;
}

/* SQLite would keep a snapshot of the host until the statement ends, so a local watch reads on the
 * side connection. It only reads there, and may therefore do so for a read-only host. */
static int choose_session(msg_connection *c, msg_opened *o, msg_call *call, msg_err *err) {
  const int rc = o->all_rights ? msg_aside_open(o, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  sqlite3 *db = msg_connection_db(c);
  call->blind = sqlite3_txn_state(db, o->schema) == SQLITE_TXN_WRITE;
  if (o->all_rights && o->aside)
    call->session = o->aside;
  else if (call->blind && !sqlite3_get_autocommit(db))
    return msg_err_set(err, MSG_MISUSE,
                       "msg_watch would show writes that are not committed, because it cannot open "
                       "a second connection to this database: COMMIT first");
  else
    call->blind |= is_file(c, o->schema);
  return check_read_lock(c, o->schema, call, err);
}

static int start(watch_cursor *c, const char *pattern, int64_t timeout_ms, msg_err *err) {
  watch_table *t = (watch_table *)c->base.pVtab;
  msg_connection *connection = t->base.table.c;
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(&t->base.table, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc != MSG_OK || (o->schema && (rc = choose_session(connection, o, &call, err)) != MSG_OK) ||
      (!t->in_temp && (rc = check_read_lock(connection, "main", &call, err)) != MSG_OK))
    return rc;
  if (!msg_traffic_has_pattern(o->traffic, pattern)) {
    msg_traffic *old = o->traffic;
    if ((rc = msg_traffic_new(pattern, &o->traffic, err)) != MSG_OK)
      return rc;
    msg_traffic_free(old);
  }
  reset(c);
  if (!(c->pattern = msg_strdup(pattern)))
    return msg_err_nomem(err);
  c->opened = o;
  o->readers++;
  return msg_traffic_wait(o->traffic, o->node, &call, timeout_ms, err);
}

static int run(watch_cursor *c, int plan, sqlite3_value **argv, msg_err *err) {
  sqlite3_value *given = plan & HAS_PATTERN ? *argv++ : NULL;
  const char *pattern = "*";
  int64_t timeout_ms = -1;
  int rc = MSG_OK;
  if (given && sqlite3_value_type(given) != SQLITE_NULL)
    rc = msg_arg_text(given, "msg_watch: pattern", &pattern, err);
  if (rc == MSG_OK && (plan & HAS_TIMEOUT) && sqlite3_value_type(*argv) != SQLITE_NULL)
    rc = msg_arg_int(*argv, "msg_watch: timeout_ms", 0, MSG_DURATION_MAX_MS, &timeout_ms, err);
  if (rc != MSG_OK || (c->pattern && strcmp(c->pattern, pattern) == 0))
    return rc;
  return start(c, pattern, timeout_ms, err);
}

/* --- rows ---------------------------------------------------------------------------------- */

/* Another cursor may have started a watch with another pattern meanwhile. */
static int step_to(watch_cursor *c, size_t at) {
  c->at = at;
  if (at < c->n || !c->opened || !msg_traffic_has_pattern(c->opened->traffic, c->pattern))
    return SQLITE_OK;
  if (msg_grow(&c->rows, &c->cap, c->n + 1, sizeof *c->rows) != MSG_OK)
    return SQLITE_NOMEM;
  c->n += msg_traffic_take(c->opened->traffic, &c->rows[c->n]);
  return SQLITE_OK;
}

static int watch_filter(sqlite3_vtab_cursor *cursor, int plan, const char *text, int argc,
                        sqlite3_value **argv) {
  (void)text, (void)argc;
  const watch_table *t = (const watch_table *)cursor->pVtab;
  msg_frame frame = msg_frame_enter(t->base.table.c);
  msg_err err = MSG_ERR_INIT;
  bool created = false;
  /* A statement on a table that is not in temp would keep reading main while it waits. */
  const bool locks = !t->in_temp && is_file(t->base.table.c, "main");
  int rc = locks ? msg_temp_watch_make(t->base.table.c, &created, &err) : MSG_OK;
  if (rc == MSG_OK && !created)
    rc = run((watch_cursor *)cursor, plan, argv, &err);
  const int code = msg_table_leave(cursor->pVtab, &frame, rc, &err);
  if (created) /* Compiled again, the statement uses the table in temp. */
    return SQLITE_SCHEMA;
  return code == SQLITE_OK ? step_to((watch_cursor *)cursor, 0) : code;
}

static int watch_next(sqlite3_vtab_cursor *cursor) {
  watch_cursor *c = (watch_cursor *)cursor;
  return step_to(c, c->at + 1);
}

static int watch_eof(sqlite3_vtab_cursor *cursor) {
  const watch_cursor *c = (const watch_cursor *)cursor;
  return c->at >= c->n;
}

static int watch_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int column) {
  static const enum msg_field FIELDS[] = {[TOPIC] = MSG_FIELD_TOPIC,
                                          [ACTOR] = MSG_FIELD_SENDER,
                                          [VALUE] = MSG_FIELD_VALUE,
                                          [MSG] = MSG_FIELD_MSG,
                                          [MAP] = MSG_FIELD_MAP,
                                          [RECIPIENTS] = MSG_FIELD_RECIPIENTS,
                                          [IN_ANSWER_TO] = MSG_FIELD_IN_ANSWER_TO,
                                          [EXTRA] = MSG_FIELD_EXTRA};
  const watch_cursor *c = (const watch_cursor *)cursor;
  const msg_traffic_row *row = &c->rows[c->at];
  if (column == EVENT || column == KIND)
    msg_result_text(ctx, column == EVENT ? row->event : row->kind);
  else if (column == AT)
    sqlite3_result_int64(ctx, row->at_ms);
  else if (column == ID)
    msg_result_oid(ctx, &row->message.id);
  else if (column < COLUMNS || column == EXTRA)
    msg_result_field(ctx, ((msg_table *)cursor->pVtab)->c, &row->message, FIELDS[column]);
  return SQLITE_OK;
}

static int watch_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  *out = (sqlite3_int64)((const watch_cursor *)cursor)->at + 1;
  return SQLITE_OK;
}

int msg_table_watch_register(msg_connection *c) {
  static const msg_snapshot_def table = {
      .name = "msg_watch",
      .usage = "SELECT event, topic, actor, value FROM msg_watch('order.*', '5s')",
      .summary = "Shows each send, claim and ending since the last call, and takes nothing.",
      .sql = "CREATE TABLE x(event TEXT, at INTEGER, id TEXT, topic TEXT, kind TEXT, actor TEXT,"
             " value, msg TEXT, map TEXT, recipients TEXT, in_answer_to TEXT, pattern HIDDEN,"
             " timeout_ms HIDDEN, extra TEXT HIDDEN)",
      .columns = COLUMNS,
      .arguments = ARGUMENTS,
  };
  static const sqlite3_module module = {
      .xCreate = watch_connect,
      .xConnect = watch_connect,
      .xBestIndex = msg_snapshot_best_index,
      .xDisconnect = msg_table_disconnect,
      .xDestroy = msg_table_disconnect,
      .xOpen = watch_open,
      .xClose = watch_close,
      .xFilter = watch_filter,
      .xNext = watch_next,
      .xEof = watch_eof,
      .xColumn = watch_column,
      .xRowid = watch_rowid,
  };
  return msg_snapshot_register_module(c, &table, &module);
}
