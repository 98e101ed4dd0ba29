#include "ext/vtab/pending.h"

#include <stdio.h>
#include <stdlib.h>

#include "engine/outbox/pending.h"
#include "engine/outbox/writes.h"
#include "ext/vtab/snapshot.h"

#define ENTRY_MAX 64
#define DECIMAL   10

enum column { ENTRY, ID, TOPIC, AGE_MS, ATTEMPTS, LAST_ERROR, STATE, OPERATION, VALUE, COLUMNS };

static const char *state_word(int i) {
  static const char *const STATES[] = {"waiting", "refused", NULL};
  return STATES[i];
}

static const char *operation_of(const msg_record *record) {
  static const char *const VERBS[] = {[MSG_SETTLE_ACK] = "ack",
                                      [MSG_SETTLE_RELEASE] = "release",
                                      [MSG_SETTLE_EXTEND] = "extend",
                                      [MSG_SETTLE_REJECT] = "reject",
                                      [MSG_SETTLE_FREE] = "free"};
  if (msg_record_kind_settles(record->kind))
    return VERBS[record->how.verb];
  if (record->kind == MSG_RECORD_EDIT || record->kind == MSG_RECORD_CANCELLED)
    return record->kind == MSG_RECORD_EDIT && !record->edit.removes ? "update" : "delete";
  return record->message.exclusive ? "enqueue" : "send";
}

static int add_row(void *arg, const msg_pending *entry) {
  msg_rows *rows = arg;
  char text[ENTRY_MAX];
  msg_value *row = msg_rows_add(rows);
  if (!row)
    return MSG_NOMEM;
  snprintf(text, sizeof text, "%lld:%lld:%lld", (long long)entry->file, (long long)entry->row->seq,
           (long long)entry->row->batch);
  msg_rows_text(rows, &row[ENTRY], text);
  int64_t age_ms = msg_clock_now_ms() - entry->row->created_ms;
  row[AGE_MS] = msg_value_int(age_ms > 0 ? age_ms : 0); /* The clock may have gone back. */
  row[ATTEMPTS] = msg_value_int(entry->attempts);
  msg_rows_text(rows, &row[LAST_ERROR], entry->error);
  msg_rows_text(rows, &row[STATE], state_word(entry->refused));
  if (entry->record && entry->record->change.kind) {
    const msg_change *change = &entry->record->change;
    snprintf(text, sizeof text, "%s %s", change->body ? "set" : "delete", change->kind);
    msg_rows_text(rows, &row[OPERATION], text);
    msg_rows_text(rows, &row[VALUE], change->name);
  } else if (entry->record && entry->record->step.name) {
    msg_oid_hex(&entry->record->step.id, text);
    msg_rows_text(rows, &row[ID], text);
    msg_rows_text(rows, &row[OPERATION], entry->record->step.is_signal ? "signal" : "step");
    msg_rows_text(rows, &row[VALUE], entry->record->step.name);
  } else if (entry->record) {
    const msg_message *m = &entry->record->message;
    msg_oid_hex(&m->id, text);
    msg_rows_text(rows, &row[ID], text);
    msg_rows_text(rows, &row[TOPIC], m->topic);
    msg_rows_text(rows, &row[OPERATION], operation_of(entry->record));
    if (msg_value_copy(&row[VALUE], &m->value) != MSG_OK)
      rows->nomem = true;
  }
  return msg_rows_status(rows);
}

static int load(msg_table *t, msg_rows *rows, msg_err *err) {
  msg_opened *o;
  int rc = msg_connection_node(t->c, NULL, &o, err);
  return rc == MSG_OK && o->channel ? msg_channel_pending(o->channel, add_row, rows, err) : rc;
}

/* SQLite passes back a key that add_row has made. */
static int discard(msg_table *t, const msg_value *row, msg_err *err) {
  msg_opened *o;
  msg_call call;
  char *end;
  int64_t file = strtoll(row[ENTRY].p, &end, DECIMAL);
  int64_t seq = strtoll(end + 1, &end, DECIMAL);
  int64_t batch = strtoll(end + 1, &end, DECIMAL);
  int rc = msg_table_call(t, NULL, MSG_CALL_OUTBOX, &o, &call, err);
  return rc == MSG_OK && o->channel ? msg_channel_discard(o->channel, file, seq, batch, err) : rc;
}

int msg_table_pending_register(msg_connection *c) {
  static const msg_words STATES = {.column = "state", .word = state_word};
  static const msg_snapshot_def DEFINITION = {
      .name = "msg_pending",
      .summary = "Lists the writes that wait in the outbox for MongoDB. DELETE discards one.",
      .sql = "CREATE TABLE x(entry TEXT HIDDEN PRIMARY KEY NOT NULL, id TEXT, topic TEXT,"
             " age_ms INTEGER, attempts INTEGER, last_error TEXT, state TEXT, operation TEXT,"
             " value) WITHOUT ROWID",
      .columns = COLUMNS,
      .words = &STATES,
      .words_column = STATE,
      .load = load,
      .remove = discard};
  return msg_snapshot_register(c, &DEFINITION);
}
