/* msg_steps: an INSERT records a step of a claimed job, and a SELECT reads the steps of jobs.
 * msg_signals lists their signals in the same way. A DELETE removes either from a dead letter. */
#include <string.h>

#include "base/str.h"
#include "base/thread.h"
#include "engine/worker/renewal.h"
#include "engine/write/signals.h"
#include "engine/write/steps.h"
#include "ext/host/values.h"
#include "ext/transaction/completing.h"
#include "ext/vtab/snapshot.h"

enum column { ID, TOKEN, NAME, RESULT, RECORDED_AT, RESULT_TYPE, COLUMNS };

static int add_row(void *arg, const msg_step *step, msg_err *err) {
  msg_rows *rows = arg;
  msg_value *row = msg_rows_add(rows);
  if (!row || msg_value_copy(&row[RESULT], &step->result) != MSG_OK)
    return msg_err_nomem(err);
  msg_rows_text(rows, &row[ID], msg_oid_text(&step->id).s);
  msg_rows_text(rows, &row[TOKEN], step->token);
  msg_rows_text(rows, &row[NAME], step->name);
  row[RECORDED_AT] = msg_value_int(step->recorded_ms);
  row[RESULT_TYPE] = msg_value_text(msg_value_type_name(&step->result));
  return msg_rows_status(rows);
}

enum { SIGNAL_ID, SIGNAL_NAME, VALUE, SENT_AT, VALUE_TYPE, SIGNAL_COLUMNS };

static int add_signal_row(void *arg, const msg_step *signal, msg_err *err) {
  msg_rows *rows = arg;
  msg_value *row = msg_rows_add(rows);
  if (!row || msg_value_copy(&row[VALUE], &signal->result) != MSG_OK)
    return msg_err_nomem(err);
  msg_rows_text(rows, &row[SIGNAL_ID], msg_oid_text(&signal->id).s);
  msg_rows_text(rows, &row[SIGNAL_NAME], signal->name);
  row[SENT_AT] = msg_value_int(signal->recorded_ms);
  row[VALUE_TYPE] = msg_value_text(msg_value_type_name(&signal->result));
  return msg_rows_status(rows);
}

/* `results` has a bit for each column that needs the stored value. */
static int load(msg_table *t, msg_rows *rows, bool signals, unsigned results, msg_err *err) {
  msg_oid id;
  msg_opened *o;
  msg_call call;
  if (rows->key && !msg_oid_parse(rows->key, &id))
    return MSG_OK;
  msg_step_filter filter = {.id = rows->key ? &id : NULL,
                            .name = rows->second_key,
                            .omits_results = (rows->unused & results) == results,
                            .signals = signals};
  if (filter.name && !msg_utf8_valid(filter.name, strlen(filter.name)))
    return MSG_OK;
  int rc = msg_table_call(t, NULL, MSG_CALL_READ, &o, &call, err);
  /* A worker looks for its signal before it waits, and so learns here if none can ever come. */
  if (rc == MSG_OK && signals && filter.id && filter.name)
    rc = msg_signal_check(&call, filter.name, err);
  if (rc != MSG_OK)
    return rc;
  return msg_node_list_steps(o->node, &call, filter, signals ? add_signal_row : add_row, rows, err);
}

static int load_steps(msg_table *t, msg_rows *rows, msg_err *err) {
  return load(t, rows, false, 1U << RESULT | 1U << RESULT_TYPE, err);
}

static int load_signals(msg_table *t, msg_rows *rows, msg_err *err) {
  return load(t, rows, true, 1U << VALUE | 1U << VALUE_TYPE, err);
}

static int insert(msg_table *t, sqlite3_value **columns, msg_err *err) {
  msg_step step = {0};
  msg_opened *o;
  msg_call call;
  int rc;
  if (sqlite3_value_type(columns[RECORDED_AT]) != SQLITE_NULL ||
      sqlite3_value_type(columns[RESULT_TYPE]) != SQLITE_NULL)
    return msg_err_set(err, MSG_INVALID,
                       "msg_steps sets recorded_at and result_type itself: leave them NULL");
  if ((rc = msg_arg_oid(columns[ID], "column id", &step.id, err)) != MSG_OK ||
      (rc = msg_arg_token(columns[TOKEN], "column token", step.token, err)) != MSG_OK ||
      (rc = msg_arg_text(columns[NAME], "column name", &step.name, err)) != MSG_OK ||
      (rc = msg_value_read(columns[RESULT], &step.result, err)) != MSG_OK ||
      (rc = msg_connection_node(t->c, NULL, &o, err)) != MSG_OK)
    return rc;
  const msg_claim_key key = msg_claim_key_of(&step.id, step.token);
  if ((rc = msg_completing_call(t->c, o, &key, &call, err)) != MSG_OK)
    return rc;
  t->needs_claim = true;
  enum msg_claim_state state;
  step.is_worker = msg_renewal_state(&key, &state);
  return msg_node_add_step(o->node, &call, &step, err);
}

/* --- deleting ------------------------------------------------------------------------------ */

typedef struct step_table {
  msg_snapshot_table snapshot;
  /* No rollback reaches a server, so the rows of a DELETE wait here until it has succeeded. */
  msg_step_removal removal;
} step_table;

static bool has_signals(const step_table *t) {
  return t->snapshot.def->load == load_signals;
}

static int delete_row(step_table *t, sqlite3_int64 rowid, msg_err *err) {
  const msg_rows *scanned = &t->snapshot.scanned;
  if (rowid < 1 || (size_t)rowid > scanned->n)
    return MSG_NOTFOUND;
  const msg_value *row = &scanned->cells[(size_t)(rowid - 1) * (size_t)scanned->columns];
  msg_step step = {.name = row[t->snapshot.def->second_key].p, .is_signal = has_signals(t)};
  msg_table *table = &t->snapshot.table;
  msg_opened *o;
  msg_call call;
  int rc = msg_oid_parse(row[ID].p, &step.id)
               ? msg_table_call(table, NULL, MSG_CALL_WRITE, &o, &call, err)
               : MSG_NOTFOUND;
  if (rc != MSG_OK)
    return rc;
  if (o->channel && !sqlite3_get_autocommit(msg_connection_db(table->c)))
    return msg_err_set(err, MSG_MISUSE,
                       "on MongoDB, ROLLBACK could not undo a DELETE from %s: run it outside a "
                       "transaction",
                       t->snapshot.def->name);
  rc = msg_step_removal_add(&t->removal, o->node, &call, step, err);
  return rc != MSG_OK || o->channel ? rc : msg_step_removal_apply(&t->removal, call.session, err);
}

static int table_sync(sqlite3_vtab *table) {
  step_table *t = (step_table *)table;
  if (t->removal.n == 0)
    return SQLITE_OK;
  msg_connection *c = t->snapshot.table.c;
  msg_frame frame = msg_frame_enter(c);
  msg_err err = MSG_ERR_INIT;
  msg_opened *o;
  int rc = msg_connection_node(c, NULL, &o, &err);
  if (rc == MSG_OK)
    rc = msg_step_removal_apply(&t->removal, o->session, &err);
  return msg_table_leave(table, &frame, rc, &err);
}

static int table_rollback(sqlite3_vtab *table) {
  msg_step_removal_clear(&((step_table *)table)->removal);
  return SQLITE_OK;
}

/* --- the module ---------------------------------------------------------------------------- */

static int write_row(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  step_table *t = (step_table *)table;
  if (argc == 1) {
    int rc = delete_row(t, sqlite3_value_int64(argv[0]), err);
    if (rc != MSG_OK && rc != MSG_NOTFOUND)
      msg_step_removal_clear(&t->removal);
    return rc;
  }
  if (has_signals(t))
    return msg_err_set(err, MSG_MISUSE,
                       "msg_signals takes no INSERT or UPDATE: call msg_signal, after a DELETE if "
                       "a dead letter has a wrong value");
  if (sqlite3_value_type(argv[0]) != SQLITE_NULL)
    return msg_err_set(err, MSG_MISUSE,
                       "msg_steps takes no UPDATE: delete the step of a dead letter, so that it "
                       "runs again");
  return insert(&t->snapshot.table, argv + 2, err);
}

static int table_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write_row);
}

static int table_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  return msg_snapshot_connect(db, aux, argc, argv, sizeof(step_table), out, text);
}

static sqlite3_module module;

static void init_module(void) {
  module = msg_snapshot_module();
  module.xCreate = module.xConnect = table_connect;
  module.xRowid = msg_snapshot_scanned_rowid;
  module.xUpdate = table_update;
  module.xBegin = msg_table_begin;
  module.xSync = table_sync;
  module.xRollback = table_rollback;
}

int msg_table_steps_register(msg_connection *c) {
  static int once;
  static const msg_snapshot_def DEFINITION = {
      .name = "msg_steps",
      .summary = "Lists the finished steps of each job. A worker records one with INSERT.",
      .sql = "CREATE TABLE x(id TEXT, token TEXT, name TEXT, result, recorded_at INTEGER,"
             " result_type TEXT HIDDEN)",
      .columns = COLUMNS,
      .load = load_steps,
      .can_load_one = true,
      .second_key = NAME};
  static const msg_snapshot_def SIGNALS = {
      .name = "msg_signals",
      .summary = "Lists the signals that msg_signal has sent to unfinished and dead jobs.",
      .sql = "CREATE TABLE x(id TEXT, name TEXT, value, sent_at INTEGER, value_type TEXT HIDDEN)",
      .columns = SIGNAL_COLUMNS,
      .load = load_signals,
      .can_load_one = true,
      .second_key = SIGNAL_NAME};
  msg_once(&once, init_module);
  int code = msg_snapshot_register_module(c, &DEFINITION, &module);
  return code == SQLITE_OK ? msg_snapshot_register_module(c, &SIGNALS, &module) : code;
}
