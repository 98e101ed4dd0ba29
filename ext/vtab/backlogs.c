/* backlogs.c - the table msg_backlogs, which says why the jobs of each topic wait. */
#include "engine/monitor/diagnosis.h"
#include "ext/vtab/snapshot.h"

enum { TOPIC, CAUSE, EXPLANATION, ADVICE, STALLED, COLUMNS };

static int add_row(void *rows, const msg_diagnosis *diagnosis) {
  msg_value *row = msg_rows_add(rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(rows, &row[TOPIC], diagnosis->topic);
  msg_rows_text(rows, &row[CAUSE], diagnosis->cause);
  msg_rows_text(rows, &row[EXPLANATION], diagnosis->explanation);
  msg_rows_text(rows, &row[ADVICE], diagnosis->advice);
  row[STALLED] = msg_value_int(diagnosis->stalled);
  return msg_rows_status(rows);
}

static int load(msg_table *table, msg_rows *rows, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(table, NULL, MSG_CALL_READ, &o, &call, err);
  return rc == MSG_OK ? msg_diagnose(call.session, rows->key, add_row, rows, err) : rc;
}

int msg_table_backlogs_register(msg_connection *c) {
  static const msg_snapshot_def table = {
      .name = "msg_backlogs",
      .summary = "Says why the jobs of each topic wait, and what to do.",
      .sql = "CREATE TABLE x(topic TEXT, cause TEXT, explanation TEXT, advice TEXT,"
             " stalled INTEGER HIDDEN)",
      .columns = COLUMNS,
      .load = load,
      .can_load_one = true,
  };
  return msg_snapshot_register(c, &table);
}
