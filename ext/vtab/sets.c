/* sets.c - the table msg_sets, which counts the members of each set and the jobs that wait. */
#include "ext/vtab/snapshot.h"

enum { NAME, UNFINISHED, DEAD, WAITING, HOLDS, COLUMNS };

static int add_row(void *rows, const msg_set *set) {
  msg_value *row = msg_rows_add(rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(rows, &row[NAME], set->name);
  row[UNFINISHED] = msg_value_int(set->unfinished);
  row[DEAD] = msg_value_int(set->dead);
  row[WAITING] = msg_value_int(set->waiting);
  row[HOLDS] = msg_value_int(set->holds);
  return msg_rows_status(rows);
}

static int load(msg_table *table, msg_rows *rows, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(table, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  return call.session->ops->admin.sets(call.session, rows->key, add_row, rows, err);
}

int msg_table_sets_register(msg_connection *c) {
  static const msg_snapshot_def table = {
      .name = "msg_sets",
      .summary = "Counts the members of each set, and the jobs that wait for it.",
      .sql = "CREATE TABLE x(name TEXT, unfinished INTEGER, dead INTEGER, waiting INTEGER,"
             " holds INTEGER HIDDEN)",
      .columns = COLUMNS,
      .innocuous = true,
      .load = load,
      .can_load_one = true,
  };
  return msg_snapshot_register(c, &table);
}
