/* watch.c - the table-valued function msg_watch, which shows the traffic of a queue.
 *
 * A cursor takes a row from the watch only when it steps to it, so LIMIT leaves the others for the
 * next call. It keeps no earlier row, so each of its runs in a join is a further call. */
#include <string.h>

#include "base/mem.h"
#include "engine/monitor/traffic.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"
#include "ext/connection/temp.h"
#include "ext/convert/field.h"
#include "ext/functions/call_check.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "ext/transaction/aside.h"
#include "ext/vtab/restart.h"
#include "ext/vtab/snapshot.h"

enum { EVENT, AT, ID, TOPIC, KIND, ACTOR, VALUE, MSG, MAP, RECIPIENTS, IN_ANSWER_TO, COLUMNS };
enum { PATTERN = COLUMNS, TIMEOUT_MS, DURATION_MS, EXTRA, SINCE }; /* These columns are hidden. */
enum { HAS_PATTERN = 1, HAS_TIMEOUT = 2, HAS_DURATION = 4 }; /* These are the bits of a plan. */

typedef struct watch_table {
  msg_snapshot_table base;
  bool in_temp;
  enum { COPY_NONE, COPY_WANTED, COPY_MADE } copy; /* See move_to_temp. */
} watch_table;

typedef struct watch_cursor {
  sqlite3_vtab_cursor base;
  msg_opened *opened; /* Its `readers` keep it open. This is NULL until there was a call. */
  msg_call call; /* A span plans it once, because a changed schema would abort CREATE TABLE AS. */
  char *pattern;
  msg_traffic *own;    /* A span has this watch if the node had none with its pattern. */
  int64_t duration_ms; /* This is -1 unless the call covers a span. */
  msg_traffic_span span;
  msg_traffic_row row; /* Its event is NULL after the last row. */
  int64_t rowid;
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

static int watch_close(sqlite3_vtab_cursor *cursor) {
  watch_cursor *c = (watch_cursor *)cursor;
  if (!msg_connection_forked(((msg_table *)cursor->pVtab)->c))
    msg_traffic_free(c->own);
  if (c->opened)
    c->opened->readers--;
  msg_message_clear(&c->row.message);
  msg_free(c->pattern);
  msg_free(c);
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
  call->session = o->session;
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

/* Returns NULL if another cursor has replaced the node's watch by one with another pattern. */
static msg_traffic *watch_of(const watch_cursor *c) {
  if (msg_traffic_has_pattern(c->own, c->pattern))
    return c->own;
  return msg_traffic_has_pattern(c->opened->traffic, c->pattern) ? c->opened->traffic : NULL;
}

static int start(watch_cursor *c, const char *pattern, int64_t timeout_ms, msg_err *err) {
  const watch_table *t = (const watch_table *)c->base.pVtab;
  msg_connection *connection = t->base.table.c;
  msg_free(c->pattern);
  if (!(c->pattern = msg_strdup(pattern)))
    return msg_err_nomem(err);
  int rc = msg_connection_call(connection, c->opened, MSG_CALL_READ, &c->call, err);
  if (rc == MSG_OK && c->opened->schema)
    rc = choose_session(connection, c->opened, &c->call, err);
  if (rc == MSG_OK && !t->in_temp)
    rc = check_read_lock(connection, "main", &c->call, err);
  if (rc == MSG_OK && !watch_of(c)) {
    msg_traffic **place = c->duration_ms >= 0 ? &c->own : &c->opened->traffic, *old = *place;
    if ((rc = msg_traffic_new(pattern, place, err)) == MSG_OK)
      msg_traffic_free(old);
  }
  if (rc == MSG_OK)
    rc = msg_traffic_wait(watch_of(c), c->opened->node, &c->call, timeout_ms, err);
  c->span = (msg_traffic_span){msg_clock_mono_ms() + c->duration_ms, .is_over = c->duration_ms < 0};
  return rc;
}

/* The next row of an outer table could match an event that a condition has just dropped. */
static int check_further_run(const watch_cursor *c, msg_err *err) {
  const int rc = msg_call_check(((msg_table *)c->base.pVtab)->c, msg_function_side_effect,
                                (msg_receiver){.table = c->base.pVtab, .name = "msg_watch"}, err);
  if (rc != MSG_MISUSE)
    return rc;
  return msg_err_set(
      err, MSG_MISUSE,
      "msg_watch gives each event once, so this join could miss some: write FROM msg_watch(...) "
      "CROSS JOIN ..., or keep its rows in a table first");
}

static int read_time(sqlite3_value *given, const char *what, int64_t *ms, msg_err *err) {
  *ms = -1;
  const bool is_given = given && sqlite3_value_type(given) != SQLITE_NULL;
  return is_given ? msg_arg_int(given, what, 0, MSG_DURATION_MAX_MS, ms, err) : MSG_OK;
}

static int run(watch_cursor *c, int plan, sqlite3_value **argv, msg_err *err) {
  sqlite3_value *given = plan & HAS_PATTERN ? *argv++ : NULL;
  sqlite3_value *timeout = plan & HAS_TIMEOUT ? *argv++ : NULL;
  sqlite3_value *duration = plan & HAS_DURATION ? *argv : NULL;
  const char *pattern = "*";
  int64_t timeout_ms;
  int rc = MSG_OK;
  if (given && sqlite3_value_type(given) != SQLITE_NULL)
    rc = msg_arg_text(given, "msg_watch: pattern", &pattern, err);
  if (rc != MSG_OK ||
      (rc = read_time(timeout, "msg_watch: timeout_ms", &timeout_ms, err)) != MSG_OK ||
      (rc = read_time(duration, "msg_watch: duration_ms", &c->duration_ms, err)) != MSG_OK)
    return rc;
  if (timeout_ms >= 0 && c->duration_ms >= 0)
    return msg_err_set(err, MSG_INVALID,
                       "msg_watch has both timeout_ms and duration_ms: leave out the timeout, as "
                       "in msg_watch('*') WHERE duration_ms = '30s'");
  msg_connection *connection = ((msg_table *)c->base.pVtab)->c;
  if (!c->opened && (rc = msg_connection_node(connection, NULL, &c->opened, err)) == MSG_OK)
    c->opened->readers++;
  else if (rc == MSG_OK && (rc = msg_connection_check_fork(connection, err)) == MSG_OK)
    rc = check_further_run(c, err);
  return rc == MSG_OK ? start(c, pattern, c->duration_ms >= 0 ? 0 : timeout_ms, err) : rc;
}

/* --- plans --------------------------------------------------------------------------------- */

/* A statement on a table that is not in temp keeps reading main while it waits. It therefore gets
 * a copy of the table in temp, and starts again. That would undo the copy if the statement writes
 * temp, so such a statement starts again twice, and the planning in between makes the copy. */
static int move_to_temp(watch_table *t, bool *restarts, msg_err *err) {
  sqlite3 *db = msg_connection_db(t->base.table.c);
  if (t->in_temp || !is_file(t->base.table.c, "main"))
    return MSG_OK;
  if (sqlite3_txn_state(db, "temp") != SQLITE_TXN_WRITE || !msg_can_restart(db, "main"))
    return msg_temp_watch_make(t->base.table.c, restarts, err);
  *restarts = t->copy != COPY_WANTED;
  t->copy = t->copy == COPY_NONE ? COPY_WANTED : COPY_NONE;
  return MSG_OK;
}

/* Each event must meet every row that it could match, so a join on its columns has the watch in
 * the outermost loop. Any other join has it in the innermost, where an event comes only once. */
static int watch_best_index(sqlite3_vtab *table, sqlite3_index_info *info) {
  watch_table *t = (watch_table *)table;
  bool is_made = false, is_joined = false;
  if (t->copy == COPY_WANTED && msg_temp_watch_make(t->base.table.c, &is_made, NULL) == MSG_OK &&
      is_made)
    t->copy = COPY_MADE;
  const int rc = msg_snapshot_best_index(table, info);
  for (int i = 0; i < info->nConstraint; i++)
    is_joined |= info->aConstraint[i].iColumn < COLUMNS &&
                 sqlite3_vtab_rhs_value(info, i, &(sqlite3_value *){}) != SQLITE_OK;
  info->estimatedCost = is_joined ? 1e12 : 1;
  info->estimatedRows = is_joined ? 1 : 1000000;
  return rc;
}

/* --- rows ---------------------------------------------------------------------------------- */

static int step(watch_cursor *c, msg_err *err) {
  msg_traffic *watch = watch_of(c);
  msg_message_clear(&c->row.message);
  c->row.event = NULL;
  c->rowid++;
  if ((watch && msg_traffic_take(watch, &c->row)) || c->span.is_over)
    return MSG_OK;
  if (!watch)
    return msg_err_set(err, MSG_MISUSE,
                       "msg_watch: a call with another pattern has ended the watch during its "
                       "span: use another connection for that call");
  msg_connection *connection = ((msg_table *)c->base.pVtab)->c;
  int rc = msg_connection_check_fork(connection, err);
  if (rc == MSG_OK && c->opened->schema) /* The host may have begun to write since the last row. */
    rc = choose_session(connection, c->opened, &c->call, err);
  if (rc == MSG_OK &&
      (rc = msg_traffic_follow(watch, c->opened->node, &c->call, &c->span, err)) == MSG_OK)
    msg_traffic_take(watch, &c->row);
  return rc;
}

/* The statement starts again if the table moves to temp, or if the file's schema has changed. Such
 * a change ruins CREATE TEMP TABLE, even if the call has tolerated the error and has succeeded. */
static int run_first(watch_cursor *c, int plan, sqlite3_value **argv, bool *restarts,
                     msg_err *err) {
  watch_table *t = (watch_table *)c->base.pVtab;
  int rc = move_to_temp(t, restarts, err);
  if (rc != MSG_OK || *restarts)
    return rc;
  rc = run(c, plan, argv, err);
  const bool has_schema_changed = err->rc == MSG_BUSY && err->native == SQLITE_SCHEMA;
  *restarts = has_schema_changed && sqlite3_get_autocommit(msg_connection_db(t->base.table.c));
  return rc;
}

static int watch_filter(sqlite3_vtab_cursor *cursor, int plan, const char *, int,
                        sqlite3_value **argv) {
  watch_cursor *c = (watch_cursor *)cursor;
  msg_frame frame = msg_frame_enter(((msg_table *)cursor->pVtab)->c);
  msg_err err = MSG_ERR_INIT;
  bool restarts = false;
  int rc = c->opened ? run(c, plan, argv, &err) : run_first(c, plan, argv, &restarts, &err);
  if (rc == MSG_OK && !restarts)
    rc = step(c, &err);
  const int code = msg_table_leave(cursor->pVtab, &frame, rc, &err);
  return restarts ? SQLITE_SCHEMA : code;
}

static int watch_next(sqlite3_vtab_cursor *cursor) {
  msg_frame frame = msg_frame_enter(((msg_table *)cursor->pVtab)->c);
  msg_err err = MSG_ERR_INIT;
  return msg_table_leave(cursor->pVtab, &frame, step((watch_cursor *)cursor, &err), &err);
}

static int watch_eof(sqlite3_vtab_cursor *cursor) {
  return !((const watch_cursor *)cursor)->row.event;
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
  const msg_traffic_row *row = &c->row;
  if (column == EVENT || column == KIND)
    msg_result_text(ctx, column == EVENT ? row->event : row->kind);
  else if (column == AT)
    sqlite3_result_int64(ctx, row->at_ms);
  else if (column == ID)
    msg_result_oid(ctx, &row->message.id);
  else if (column == DURATION_MS && c->duration_ms >= 0)
    sqlite3_result_int64(ctx, c->duration_ms);
  else if (column == SINCE && row->message.since_ms && strcmp(row->event, "sent") != 0)
    sqlite3_result_int64(ctx, row->message.since_ms);
  else if (column < COLUMNS || column == EXTRA)
    msg_result_field(ctx, ((msg_table *)cursor->pVtab)->c, &row->message, FIELDS[column]);
  return SQLITE_OK;
}

static int watch_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  *out = ((const watch_cursor *)cursor)->rowid;
  return SQLITE_OK;
}

int msg_table_watch_register(msg_connection *c) {
  static const msg_snapshot_def table = {
      .name = "msg_watch",
      .usage =
          "SELECT event, topic, actor, value FROM msg_watch('order.*') WHERE duration_ms = '5s'",
      .summary = "Shows each send, claim and ending as it happens, and takes nothing.",
      .sql = "CREATE TABLE x(event TEXT, at INTEGER, id TEXT, topic TEXT, kind TEXT, actor TEXT,"
             " value, msg TEXT, map TEXT, recipients TEXT, in_answer_to TEXT, pattern HIDDEN,"
             " timeout_ms HIDDEN, duration_ms HIDDEN, extra TEXT HIDDEN, since INTEGER HIDDEN)",
      .columns = COLUMNS,
      .arguments = EXTRA - COLUMNS,
  };
  static const sqlite3_module module = {
      .xCreate = watch_connect,
      .xConnect = watch_connect,
      .xBestIndex = watch_best_index,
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
