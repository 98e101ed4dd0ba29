#include "ext/vtab/tables.h"

#include "base/mem.h"
#include "engine/write/commit.h"
#include "ext/connection/state.h"
#include "ext/transaction/aside.h"
#include "ext/vtab/restart.h"

int msg_table_register(msg_connection *c, const char *name, const sqlite3_module *module,
                       const char *usage, const char *summary) {
  if (msg_connection_add_help(c, (msg_help){"table", name, usage, .summary = summary}) != SQLITE_OK)
    return SQLITE_NOMEM;
  msg_connection_ref(c); /* given back in any case, now or when the module goes */
  return sqlite3_create_module_v2(msg_connection_db(c), name, module, c, msg_connection_unref);
}

/* --- life ---------------------------------------------------------------------------------- */

static int configure(sqlite3 *db, unsigned flags) {
  int rc = SQLITE_OK;
  if (flags & MSG_TABLE_DIRECT)
    rc = sqlite3_vtab_config(db, SQLITE_VTAB_DIRECTONLY);
  else if (flags & MSG_TABLE_INNOCUOUS)
    rc = sqlite3_vtab_config(db, SQLITE_VTAB_INNOCUOUS);
  if (rc == SQLITE_OK && (flags & MSG_TABLE_CONSTRAINT))
    rc = sqlite3_vtab_config(db, SQLITE_VTAB_CONSTRAINT_SUPPORT, 1);
  return rc;
}

int msg_table_connect(sqlite3 *db, msg_connection *c, const char *sql, size_t size, unsigned flags,
                      sqlite3_vtab **out) {
  int rc = sqlite3_declare_vtab(db, sql);
  if (rc == SQLITE_OK)
    rc = configure(db, flags);
  if (rc != SQLITE_OK)
    return rc;
  msg_table *t = msg_zalloc(size);
  if (!t)
    return SQLITE_NOMEM;
  t->c = c;
  msg_connection_table_up(c);
  *out = &t->base;
  return SQLITE_OK;
}

int msg_table_disconnect(sqlite3_vtab *table) {
  msg_table *t = (msg_table *)table;
  msg_connection *c = t->c;
  msg_free(t);
  msg_connection_table_down(c);
  return SQLITE_OK;
}

int msg_table_refuse(char **text, const msg_err *err) {
  sqlite3_vtab scratch = {0};
  int code = msg_vtab_error(&scratch, err);
  sqlite3_free(*text);
  *text = scratch.zErrMsg;
  return code;
}

int msg_table_no_arguments(int argc, const char *const *argv, msg_err *err) {
  if (argc <= 3)
    return MSG_OK;
  return msg_err_set(err, MSG_INVALID,
                     "%s takes no arguments: CREATE VIRTUAL TABLE temp.%s USING %s", argv[0],
                     argv[0], argv[0]);
}

/* --- planning ------------------------------------------------------------------------------ */

void msg_table_estimate(sqlite3_index_info *info, double examined, double returned) {
  info->estimatedCost = 30 + 0.7 * examined + 1.3 * returned;
  /* A term that SQLite tests itself saves nothing here, but leaves fewer rows to join. */
  for (int i = 0; i < info->nConstraint; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    if (term->usable && !info->aConstraintUsage[i].argvIndex &&
        term->op != SQLITE_INDEX_CONSTRAINT_LIMIT && term->op != SQLITE_INDEX_CONSTRAINT_OFFSET)
      returned /= 4;
  }
  info->estimatedRows = returned < 1 ? 1 : (sqlite3_int64)returned;
}

bool msg_table_compares_with(sqlite3_index_info *info, int i, const char *text) {
  sqlite3_value *v = NULL;
  return sqlite3_vtab_rhs_value(info, i, &v) == SQLITE_OK &&
         sqlite3_stricmp((const char *)sqlite3_value_text(v), text) == 0;
}

int msg_table_set_plan(sqlite3_index_info *info, sqlite3_str *plan) {
  int rc = sqlite3_str_errcode(plan);
  info->idxStr = sqlite3_str_finish(plan);
  if (!info->idxStr)
    info->idxStr = sqlite3_mprintf("");
  info->needToFreeIdxStr = 1;
  return info->idxStr ? rc : SQLITE_NOMEM;
}

int msg_table_list_end(int step, msg_err *err) {
  if (step == SQLITE_OK || step == SQLITE_DONE)
    return MSG_OK;
  if (step == SQLITE_NOMEM)
    return msg_err_nomem(err);
  return msg_err_native(err, MSG_BACKEND, MSG_DOMAIN_SQLITE, step, "cannot read an IN list: %s",
                        sqlite3_errstr(step));
}

/* --- acting -------------------------------------------------------------------------------- */

int msg_table_leave(sqlite3_vtab *table, const msg_frame *frame, int rc, msg_err *err) {
  msg_frame_leave(frame);
  err->rc = rc;
  if (rc == MSG_OK)
    return SQLITE_OK;
  msg_nested_note_failure(((msg_table *)table)->c, rc, err);
  return msg_vtab_error(table, err);
}

int msg_table_call(msg_table *t, const char *node, enum msg_call_kind kind, msg_opened **o,
                   msg_call *call, msg_err *err) {
  int rc = msg_connection_node(t->c, node, o, err);
  return rc == MSG_OK ? msg_connection_call(t->c, *o, kind, call, err) : rc;
}

int msg_table_begin(sqlite3_vtab *table) {
  msg_table *t = (msg_table *)table;
  msg_err err = MSG_ERR_INIT;
  msg_opened *o;
  msg_frame frame = msg_frame_enter(t->c);
  int rc = msg_connection_node(t->c, NULL, &o, &err);
  msg_aside_yield(t->c);
  if (rc == MSG_OK && !msg_connection_is_new_sender(t->c, o))
    rc = msg_connection_rights(t->c, o, &err);
  bool restarts = false;
  if (rc == MSG_OK && !o->read_only)
    rc = msg_lock_or_restart(t->c, o, &restarts, &err);
  bool write_reports_it = rc == MSG_READONLY || rc == MSG_AUTH;
  int code = msg_table_leave(&t->base, &frame, write_reports_it ? MSG_OK : rc, &err);
  return restarts ? SQLITE_SCHEMA : code;
}

int msg_table_sync(sqlite3_vtab *table) {
  msg_err err = MSG_ERR_INIT;
  for (msg_opened *o = ((msg_table *)table)->c->nodes; o; o = o->next)
    if (o->adapter->before_commit &&
        (err.rc = o->adapter->before_commit(o->session, &err)) != MSG_OK)
      return msg_vtab_error(table, &err);
  return SQLITE_OK;
}

int msg_table_commit(sqlite3_vtab *table) {
  for (msg_opened *o = ((msg_table *)table)->c->nodes; o; o = o->next)
    if (o->adapter->after_commit)
      o->adapter->after_commit(o->session);
  return SQLITE_OK;
}

/* SQLite opens no savepoint for an UPDATE ... FROM of a virtual table. After a failure, we undo the
 * buffered rows. Rows in the file forbid the commit, unless a savepoint undoes them after all. */
static int update_row(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_table_write write,
                      msg_err *err) {
  msg_connection *c = ((msg_table *)table)->c;
  msg_statement *s = &c->statement;
  const size_t buffered = c->txn.buffer.n;
  const int64_t changes = sqlite3_total_changes64(c->db);
  const int conflict = sqlite3_vtab_on_conflict(c->db), rc = write(table, argc, argv, err);
  s->buffered_writes += c->txn.buffer.n - buffered;
  s->has_updated_file |=
      rc == MSG_OK && c->txn.buffer.n == buffered && sqlite3_total_changes64(c->db) != changes;
  if (rc == MSG_OK || rc == MSG_NOTFOUND ||
      (rc == MSG_EXISTS && (conflict == SQLITE_IGNORE || conflict == SQLITE_FAIL)))
    return rc;
  msg_txn_rollback_to(&c->txn, c->txn.buffer.n - s->buffered_writes);
  if (!s->has_updated_file || sqlite3_get_autocommit(c->db) || c->undo.failed_update_end)
    return rc;
  if (msg_undo_enter(c, c->nodes, NULL, NULL, 0, err) != MSG_OK)
    return err->rc;
  c->undo.failed_update_end = c->undo.n;
  return rc;
}

int msg_table_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid,
                     msg_table_write write) {
  msg_connection *c = ((msg_table *)table)->c;
  msg_frame frame = msg_frame_enter(c);
  msg_err err = MSG_ERR_INIT;
  c->table_reports_commit = table->pModule->xCommit == msg_table_commit;
  const bool has_row = sqlite3_value_type(argv[0]) != SQLITE_NULL;
  c->statement.has_written |= has_row;
  const int rc = has_row && argc > 1 ? update_row(table, argc, argv, write, &err)
                                     : write(table, argc, argv, &err);
  c->table_reports_commit = false;
  *rowid = frame.last_rowid;
  int code = msg_table_leave(table, &frame, rc == MSG_NOTFOUND ? MSG_OK : rc, &err);
  bool lacks_claim = rc == MSG_LOCKED && ((msg_table *)table)->needs_claim;
  return rc == MSG_EXISTS || lacks_claim ? SQLITE_CONSTRAINT : code;
}
