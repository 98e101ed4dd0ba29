#include "ext/vtab/browse_write.h"

#include "ext/connection/state.h"

/* --- one row --------------------------------------------------------------------------------- */

/* Through the node that the rows being written were read by; the current one where none was. */
static int find_through(msg_browse_table *t, msg_opened **out, msg_err *err) {
  if (t->mixed)
    return msg_err_set(
        err, MSG_MISUSE,
        "rows are being read through two nodes at once, so it is not clear whose row to "
        "change: finish the other statement, or collect the ids first");
  *out = t->through;
  return t->through ? msg_connection_again(t->table.c, t->through, err)
                    : msg_connection_node(t->table.c, NULL, out, err);
}

static int check_safe(const msg_browse_table *t, const msg_opened *o, const char *verb,
                      msg_err *err) {
  if (!t->table.c->has_safe_updates || !t->writes.is_unrestricted)
    return msg_check_undoable(t->table.c, o, verb, err);
  return msg_err_set(
      err, MSG_MISUSE,
      "safe updates are on, and this %s reads the whole queue: compare id, rowid, seq, "
      "key, group, topic, state, part_of or wait_for with a value, and check that "
      "each subquery names its own columns",
      verb);
}

/* A local statement holds the write lock, so only its own sweep could end a job after the scan.
 * That job would have been the statement's without the sweep. */
static msg_expect expectation(const msg_browse_table *t, const msg_target *target) {
  msg_expect expect = target->row->expect;
  if (msg_session_is_local(target->call.session))
    return (msg_expect){.refused = expect.refused & 1U << MSG_STATE_CLAIMED};
  if (target->row->state == MSG_STATE_BLOCKED && t->writes.may_unblock)
    expect.refused &= ~(1U << MSG_STATE_READY | 1U << MSG_STATE_DELAYED);
  return expect;
}

int msg_target_begin(msg_browse_table *t, sqlite3_value *rowid, const char *verb,
                     msg_target *target, msg_err *err) {
  *target = (msg_target){.m = MSG_MESSAGE_INIT};
  int rc = find_through(t, &target->opened, err);
  if (rc != MSG_OK || (rc = check_safe(t, target->opened, verb, err)) != MSG_OK ||
      (rc = msg_connection_call(t->table.c, target->opened, MSG_CALL_WRITE, &target->call, err)) !=
          MSG_OK)
    return rc;
  msg_rowid *row = msg_rowids_find(&t->rowids, sqlite3_value_int64(rowid));
  if (!row)
    return MSG_NOTFOUND;
  target->row = row;
  target->expect = expectation(t, target);
  t->writes.written += !row->is_written;
  t->writes.may_unblock |= row->uses_sets || (row->has_group && row->state != MSG_STATE_BLOCKED);
  row->is_written = true;
  return MSG_OK;
}

int msg_target_read(msg_browse_table *t, msg_target *target, msg_err *err) {
  msg_filter f;
  msg_filter_init(&f);
  f.bare = true; /* processed_by is costly, and a write does not need it. */
  const int rc = msg_edit_flush(&t->batch, err);
  return rc == MSG_OK ? msg_find_by_id(target->call.session, f, &target->row->id, &target->m, err)
                      : rc;
}

/* The last batch is written here or in xClose, and never in xRelease. UPDATE ... FROM gets no
 * xRelease, and an error there would roll back the whole transaction without our text. */
int msg_target_end(msg_browse_table *t, msg_target *target, int rc, msg_err *err) {
  msg_message_clear(&target->m);
  if ((rc != MSG_OK && rc != MSG_NOTFOUND) || t->writes.written < t->writes.asked)
    return rc;
  return msg_edit_flush(&t->batch, err);
}

/* A job of a set is removed at once, because the jobs that wait must go before their members. */
static int remove_target(msg_browse_table *t, const msg_target *target, msg_err *err) {
  const msg_connection *c = t->table.c;
  msg_settings settings;
  /* The current node's setting counts, because a script cannot configure another node. */
  int rc = msg_node_settings((c->current ? c->current : target->opened)->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  const bool records = settings.record_deletes;
  msg_settings_clear(&settings);
  const msg_edit edit = {target->row->id, true, {.expect = target->expect}};
  if (!target->row->uses_sets)
    return msg_edit_add(&t->batch, target->opened->node, &target->call, &edit, records, err);
  rc = msg_edit_flush(&t->batch, err);
  return rc == MSG_OK ? msg_edit_now(target->opened->node, &target->call, &edit, records, err) : rc;
}

int msg_browse_remove(msg_browse_table *t, sqlite3_value *rowid, msg_err *err) {
  msg_target target;
  const int rc = msg_target_begin(t, rowid, "DELETE", &target, err);
  return msg_target_end(t, &target, rc == MSG_OK ? remove_target(t, &target, err) : rc, err);
}

/* --- the end of the statement ---------------------------------------------------------------- */

void msg_browse_flush(msg_browse_table *t) {
  msg_err err = MSG_ERR_INIT;
  const int rc = msg_edit_flush(&t->batch, &err);
  if (rc != MSG_OK && t->failure.rc == MSG_OK)
    msg_err_set(&t->failure, rc,
                "an UPDATE or DELETE may not have written all its rows, so check them: %s",
                err.text);
}

int msg_browse_sync(sqlite3_vtab *table) {
  msg_err *failure = &((msg_browse_table *)table)->failure;
  return failure->rc == MSG_OK ? msg_table_sync(table) : msg_vtab_error(table, failure);
}

int msg_browse_rollback_to(sqlite3_vtab *table, int level) {
  if (level < 0)
    ((msg_browse_table *)table)->failure.rc = MSG_OK;
  return SQLITE_OK;
}

int msg_browse_rollback(sqlite3_vtab *table) {
  return msg_browse_rollback_to(table, -1);
}
