/* msg_named_locks: the locks that are held now. DELETE frees one, whoever holds it. */
#include "engine/coordination/named_lock.h"
#include "ext/transaction/locking.h"
#include "ext/vtab/snapshot.h"

enum { NAME, OWNER, FENCE, SINCE, UNTIL, COLUMNS };

typedef struct listing {
  const msg_connection *c;
  const msg_opened *o;
  msg_rows *rows;
  int64_t now_ms;
} listing;

static int add_row(void *arg, const msg_named_record *record, msg_err *err) {
  const listing *l = arg;
  msg_named_lock lock;
  int rc = msg_named_lock_decode(record, &lock, err);
  if (rc != MSG_OK || lock.until_ms <= l->now_ms ||
      lock.fence == msg_locking_unlocked_fence(l->c, l->o, record->name))
    return rc;
  msg_value *row = msg_rows_add(l->rows);
  if (!row)
    return msg_err_nomem(err);
  msg_rows_text(l->rows, &row[NAME], record->name);
  msg_rows_text(l->rows, &row[OWNER], lock.owner);
  row[FENCE] = msg_value_int(lock.fence);
  row[SINCE] = msg_value_int(lock.since_ms);
  row[UNTIL] = msg_value_int(lock.until_ms);
  return MSG_OK;
}

static int load(msg_table *table, msg_rows *rows, msg_err *err) {
  const msg_record_range all = {.kind = MSG_NAMED_LOCK_KIND};
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(table, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  listing l = {table->c, o, rows, call.session->ops->records.now_ms(call.session)};
  return call.session->ops->records.list(call.session, &all, add_row, &l, err);
}

static int remove_row(msg_table *table, const msg_value *row, msg_err *err) {
  msg_opened *o;
  msg_call call;
  bool released;
  int rc = msg_table_call(table, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  const msg_lock_request request = {.name = row[NAME].p};
  /* A commit could not report a failure, so a DELETE outside BEGIN does not wait for its own. */
  if (sqlite3_get_autocommit(msg_connection_db(table->c)))
    return msg_named_lock_release(o->node, &call, &request, row[FENCE].i, &released, err);
  return msg_locking_release(table->c, o, &call, row[NAME].p, row[FENCE].i, &released, err);
}

int msg_table_named_locks_register(msg_connection *c) {
  static const msg_snapshot_def table = {
      .name = "msg_named_locks",
      .summary = "Lists the named locks with their owners. DELETE frees one.",
      .sql = "CREATE TABLE x(name TEXT PRIMARY KEY NOT NULL, owner TEXT, fence INTEGER,"
             " since INTEGER, until INTEGER) WITHOUT ROWID",
      .columns = COLUMNS,
      .load = load,
      .remove = remove_row,
  };
  return msg_snapshot_register(c, &table);
}
