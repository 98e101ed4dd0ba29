/* msg_acks: an INSERT settles a claim. The table has no rows.
 *
 * Unlike msg_ack(), an INSERT makes drivers open their implicit transaction, and it reports a lost
 * lease as a constraint error, which OR IGNORE can skip. */
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "ext/connection/state.h"
#include "ext/host/values.h"
#include "ext/transaction/completing.h"
#include "ext/transaction/renewing.h"
#include "ext/vtab/empty_scan.h"
#include "ext/vtab/tables.h"
#include "ext/worker/yield.h"

enum {
  ID,
  TOKEN,
  NODE,
  RESULT,
  ACTION,
  DELAY_MS,
  ERROR_TEXT,
  DETAIL,
  REFUND,
  SIGNAL,
  SLEEP,
  COLUMNS
};
static const char *const NAMES[COLUMNS] = {
    [RESULT] = "result", [DELAY_MS] = "delay_ms", [ERROR_TEXT] = "error", [DETAIL] = "detail",
    [REFUND] = "refund", [SIGNAL] = "signal",     [SLEEP] = "sleep"};

static const struct action {
  const char *name;
  unsigned columns; /* These bits say which of the columns in NAMES it takes. */
  msg_settle how;
} ACTIONS[] = {
    {"ack", 1U << RESULT, {.verb = MSG_SETTLE_ACK}},
    {"complete", 1U << RESULT, {.verb = MSG_SETTLE_ACK}},
    {"retry",
     1U << DELAY_MS | 1U << ERROR_TEXT | 1U << DETAIL,
     {.verb = MSG_SETTLE_RELEASE, .backoff = true, .failed = true, .reason = MSG_RUN_UNKNOWN}},
    {"reject",
     1U << ERROR_TEXT | 1U << DETAIL,
     {.verb = MSG_SETTLE_REJECT, .reason = MSG_RUN_UNKNOWN}},
    {"snooze",
     1U << DELAY_MS | 1U << SIGNAL | 1U << SLEEP,
     {.verb = MSG_SETTLE_RELEASE, .refund = true, .delay_ms = MSG_DELAY_REQUEUE}},
    {"release", 1U << DELAY_MS | 1U << REFUND, {.verb = MSG_SETTLE_RELEASE}},
};

static int acks_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                        sqlite3_vtab **out, char **text) {
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  return msg_table_connect(
      db, aux,
      "CREATE TABLE x(id TEXT, token TEXT, node TEXT HIDDEN,"
      " result HIDDEN, action TEXT HIDDEN, delay_ms INTEGER HIDDEN, error TEXT HIDDEN,"
      " detail TEXT HIDDEN, refund INTEGER HIDDEN, signal TEXT HIDDEN, sleep TEXT HIDDEN)",
      sizeof(msg_table), MSG_TABLE_CONSTRAINT, out);
}

static bool is_given(sqlite3_value *v) {
  return sqlite3_value_type(v) != SQLITE_NULL;
}

static int read_action(sqlite3_value **columns, msg_settle *how, bool *completes, msg_err *err) {
  const struct action *action = ACTIONS;
  const char *name = action->name;
  int rc = MSG_OK;
  if (is_given(columns[ACTION]) &&
      (rc = msg_arg_text(columns[ACTION], "column action", &name, err)) != MSG_OK)
    return rc;
  while (strcmp(name, action->name) != 0)
    if (++action == ACTIONS + sizeof ACTIONS / sizeof *ACTIONS)
      return msg_err_set(err, MSG_INVALID,
                         "column action is '%s': give ack, retry, reject, snooze, release or "
                         "complete",
                         msg_show(name).s);
  for (unsigned i = RESULT; i < COLUMNS; i++)
    if (NAMES[i] && is_given(columns[i]) && !(action->columns & 1U << i))
      return msg_err_set(err, MSG_INVALID,
                         "column %s does not apply to the action '%s': leave it NULL", NAMES[i],
                         name);
  *how = action->how;
  *completes = strcmp(name, "complete") == 0;
  if (is_given(columns[DELAY_MS])) {
    rc = msg_arg_int(columns[DELAY_MS], "column delay_ms", 0, MSG_DURATION_MAX_MS, &how->delay_ms,
                     err);
    how->delay_ms = how->delay_ms ? how->delay_ms : MSG_DELAY_REQUEUE;
    how->backoff = false;
  } else if (is_given(columns[SIGNAL])) {
    how->delay_ms = MSG_DURATION_MAX_MS;
  }
  if (rc == MSG_OK && is_given(columns[SIGNAL]))
    rc = msg_arg_text(columns[SIGNAL], "column signal", &how->signal, err);
  if (rc == MSG_OK && is_given(columns[SLEEP]))
    rc = msg_arg_text(columns[SLEEP], "column sleep", &how->sleep, err);
  if (rc == MSG_OK && is_given(columns[REFUND]))
    rc = msg_arg_bool(columns[REFUND], "column refund", &how->refund, err);
  return rc;
}

static int settle(msg_table *t, sqlite3_value **columns, msg_err *err) {
  msg_settle how = {0};
  char token[MSG_OID_HEX + 1];
  msg_value result = {0}, error = {0}, detail = {0};
  msg_settle_item item = {.token = is_given(columns[TOKEN]) ? token : NULL, .result = &result};
  const char *node = NULL;
  bool completes = false;
  msg_opened *o;
  msg_call call;
  int rc;
  if ((rc = msg_arg_oid(columns[ID], "column id", &item.id, err)) != MSG_OK ||
      (item.token && (rc = msg_arg_token(columns[TOKEN], "column token", token, err)) != MSG_OK) ||
      (is_given(columns[NODE]) &&
       (rc = msg_arg_text(columns[NODE], "column node", &node, err)) != MSG_OK) ||
      (rc = read_action(columns, &how, &completes, err)) != MSG_OK ||
      (rc = msg_value_read(columns[RESULT], &result, err)) != MSG_OK ||
      (rc = msg_run_truncate(&result, MSG_RUN_FIELD_MAX, err)) != MSG_OK ||
      (rc = msg_arg_report(columns[ERROR_TEXT], &error, err)) != MSG_OK ||
      (rc = msg_arg_report(columns[DETAIL], &detail, err)) != MSG_OK ||
      (rc = msg_connection_node(t->c, node, &o, err)) != MSG_OK)
    goto done;
  how.reason = error.n > 0 ? error.p : how.reason;
  how.detail = detail.p;
  how.is_worker = completes;
  if (completes)
    rc = msg_completing_settle(t->c, o, &how, &item, err);
  else if ((rc = msg_connection_call(t->c, o, MSG_CALL_WRITE, &call, err)) == MSG_OK)
    rc = msg_renewing_settle(t->c, o, &call, &how, &item, 1, err);
  if (rc == MSG_OK)
    rc = msg_worker_note_settled(t->c, o, err);
done:
  msg_value_clear(&result);
  msg_value_clear(&error);
  msg_value_clear(&detail);
  return rc == MSG_OK ? msg_settle_require_done(&item, 1, err) : rc;
}

/* Every call is an INSERT, because there are no rows to update or delete. */
static int acks_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  msg_table *t = (msg_table *)table;
  msg_frame frame = msg_frame_enter(t->c);
  msg_err err = MSG_ERR_INIT;
  (void)argc;
  *rowid = frame.last_rowid; /* The host's last_insert_rowid() stays as it is. */
  int code = msg_table_leave(table, &frame, settle(t, argv + 2, &err), &err);
  return err.rc == MSG_LOCKED ? SQLITE_CONSTRAINT : code;
}

static int acks_begin(sqlite3_vtab *table) {
  int code = msg_table_begin(table);
  if (code == SQLITE_OK)
    msg_table_marker_follow(table);
  return code;
}

/* A table in temp can be dropped before its transaction ends. */
static int acks_disconnect(sqlite3_vtab *table) {
  msg_undo_journal *journal = &((msg_table *)table)->c->undo;
  if (journal->reporter == table)
    journal->reporter = NULL;
  return msg_table_disconnect(table);
}

static const sqlite3_module MODULE = {
    .iVersion = 2,
    .xCreate = acks_connect,
    .xConnect = acks_connect,
    MSG_EMPTY_SCAN,
    .xDisconnect = acks_disconnect,
    .xDestroy = acks_disconnect,
    .xUpdate = acks_update,
    .xBegin = acks_begin,
    .xCommit = msg_table_marker_commit,
    .xRollback = msg_table_marker_rollback,
    .xSavepoint = msg_table_marker_savepoint,
    .xRelease = msg_table_marker_release,
    .xRollbackTo = msg_table_marker_rollback_to,
};

int msg_table_acks_register(msg_connection *c) {
  return msg_table_register(
      c, "msg_acks", &MODULE, "INSERT INTO msg_acks(id, token, action) VALUES (:id, :token, 'ack')",
      "Settles a claim with the action ack, complete, retry, reject, snooze or release.");
}
