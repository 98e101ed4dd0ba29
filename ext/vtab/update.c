#include "ext/vtab/update.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "ext/host/values.h"
#include "ext/vtab/columns.h"
#include "ext/vtab/marks.h"
#include "model/rpc.h"

/* --- what an UPDATE has read --------------------------------------------------------------- */

/* An UPDATE ... FROM and many ORMs give every column, also those that they leave as they were read.
 * A column changes only if it differs from the scan, because the message may have changed since. */
typedef struct msg_scanned_columns {
  uint64_t hashes[MSG_COLUMN_COUNT];
  const char *topic_refusal, *value_refusal, *map_refusal;
  bool is_job, is_call, is_json;
} scanned_columns;

static int note_columns(msg_connection *c, const msg_opened *o, const msg_message *m,
                        scanned_columns *out, msg_err *err) {
  *out = (scanned_columns){.topic_refusal = msg_content_refusal(m, MSG_FIELD_TOPIC),
                           .value_refusal = msg_content_refusal(m, MSG_FIELD_VALUE),
                           .map_refusal = msg_content_refusal(m, MSG_FIELD_MAP),
                           .is_json = m->value.json,
                           .is_job = m->exclusive,
                           .is_call = msg_rpc_is_call(m)};
  for (int column = 0; column < MSG_COLUMN_COUNT; column++) {
    msg_value v = msg_column_extra_value(o, m, column);
    if (column < MSG_FIELD_COUNT &&
        msg_field_value(c, m, (enum msg_field)column, &v, err) != MSG_OK)
      return err->rc;
    out->hashes[column] = msg_value_hash(&v);
    msg_value_clear(&v);
  }
  return MSG_OK;
}

/* The scan of an UPDATE reads all fields. */
int msg_update_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  msg_browse *b = (msg_browse *)cursor;
  msg_err err = MSG_ERR_INIT;
  const msg_message *m = b->scan.row;
  *out = m->seq;
  if (!b->scan.is_writer && msg_session_is_local(b->opened->session))
    return SQLITE_OK; /* Such a rowid is unique, and the scan may have left out the id. */
  msg_rowid *row = msg_browse_record(b);
  if (!row)
    return SQLITE_NOMEM;
  *out = row->number;
  if (!b->scan.is_writer || b->unused)
    return SQLITE_OK;
  if (!row->columns && !(row->columns = msg_alloc(sizeof *row->columns)))
    return SQLITE_NOMEM;
  const int rc = note_columns(((msg_table *)cursor->pVtab)->c, b->opened, m, row->columns, &err);
  return rc == MSG_OK ? SQLITE_OK : msg_vtab_error(cursor->pVtab, &err);
}

/* Sets *out unless the UPDATE gives the column a value that differs from the scanned one. */
static int is_as_scanned(const scanned_columns *scanned, int column, sqlite3_value *v, bool *out,
                         msg_err *err) {
  msg_value given;
  *out = sqlite3_value_nochange(v);
  const int rc = *out ? MSG_OK : msg_value_read(v, &given, err);
  if (!*out && rc == MSG_OK)
    *out = msg_value_hash(&given) == scanned->hashes[column];
  return rc;
}

/* --- writing ------------------------------------------------------------------------------- */

static int refuse_change(const char *column, msg_err *err) {
  if (strcmp(column, "state") == 0)
    return msg_err_set(err, MSG_INVALID,
                       "column state of a message cannot be changed to anything but 'ready': "
                       "DELETE cancels a job");
  return msg_err_set(err, MSG_INVALID,
                     "column %s of a message cannot be changed: only priority, deliver_at, ttl, "
                     "state and processed_by can, and the value, map and topic of a job",
                     column);
}

static int set_change(msg_update *u, int f, sqlite3_value *v, msg_err *err) {
  int64_t i = 0;
  int rc = msg_value_integer_affinity(v, msg_field_name((enum msg_field)f), err);
  if (rc != MSG_OK)
    return rc;
  if (f == MSG_FIELD_PRIORITY) {
    rc = msg_arg_int(v, "column priority", INT32_MIN, INT32_MAX, &i, err);
    u->has_priority = true;
    u->priority = (int32_t)i;
  } else if (f == MSG_FIELD_DELIVER_AT) {
    rc = msg_arg_int(v, "column deliver_at", 0, MSG_TIME_MAX_MS, &i, err);
    u->has_deliver_at = true;
    u->deliver_at_ms = i;
  } else {
    rc = sqlite3_value_type(v) == SQLITE_NULL
             ? MSG_OK
             : msg_arg_int(v, "column ttl", 0, MSG_DURATION_MAX_MS, &i, err);
    u->has_ttl = true;
    u->ttl_ms = i;
  }
  return rc;
}

/* What one row of an UPDATE changes. `options.m` holds the new content. */
typedef struct change {
  msg_connection *c;
  const msg_rowid *row;
  msg_update update;
  msg_options options;
  bool adds_marks;
  uint64_t effects; /* The UPDATE gives these columns new values, but cannot set them itself. */
} change;
static_assert(MSG_COLUMN_COUNT <= 64);

/* The new content may be computed from the old, so the store must still have that. */
static int read_content(change *w, int column, sqlite3_value *v, msg_err *err) {
  const scanned_columns *scanned = w->row->columns;
  msg_content_hashes *expected = &w->update.expect.content;
  const char *refusal = column == MSG_FIELD_TOPIC   ? scanned->topic_refusal
                        : column == MSG_FIELD_VALUE ? scanned->value_refusal
                                                    : scanned->map_refusal;
  uint64_t *hash = column == MSG_FIELD_TOPIC   ? &expected->topic
                   : column == MSG_FIELD_VALUE ? &expected->value
                                               : &expected->map;
  w->update.content_fields |= 1U << column;
  w->update.content = &w->options.m;
  if (refusal) {
    return msg_err_set(err, MSG_INVALID,
                       "column %s of a message cannot be changed if %s: leave out %s, or send a "
                       "new message instead",
                       msg_column_name(column), refusal, msg_oid_text(&w->row->id).s);
  }
  if (w->row->state == MSG_STATE_CLAIMED || w->row->state == MSG_STATE_PROCESSED)
    return msg_content_refuse_claimed(&w->row->id, err);
  if (!*hash)
    *hash = scanned->hashes[column];
  return column == MSG_FIELD_TOPIC ? msg_insert_read_topic(v, &w->options, err)
         : column == MSG_FIELD_VALUE
             ? msg_value_read_updated(v, scanned->is_json, &w->options.m.value, err)
             : msg_insert_read_map(w->c, v, &w->options, err);
}

static int read_change(change *w, int column, sqlite3_value *v, msg_err *err) {
  const msg_rowid *row = w->row;
  msg_update *u = &w->update;
  if (column < MSG_FIELD_COUNT && MSG_FIELDS_CONTENT >> column & 1)
    return read_content(w, column, v, err);
  if (column == MSG_FIELD_PRIORITY || column == MSG_FIELD_DELIVER_AT || column == MSG_FIELD_TTL)
    return set_change(u, column, v, err);
  const char *state = column == MSG_FIELD_STATE ? (const char *)sqlite3_value_text(v) : NULL;
  if (state && strcmp(state, msg_state_name(MSG_STATE_READY)) == 0)
    u->makes_ready = row->state == MSG_STATE_DEAD || row->state == MSG_STATE_DELAYED;
  else
    w->effects |= UINT64_C(1) << column;
  return MSG_OK;
}

/* A ttl that is named begins anew, though it is the same; but an UPDATE ... FROM gives every
 * column, whether it names it or not. */
static int read_changes(change *w, sqlite3_value **columns, msg_err *err) {
  const bool renews = sqlite3_value_nochange(columns[MSG_FIELD_ID]) &&
                      !sqlite3_value_nochange(columns[MSG_FIELD_TTL]);
  int rc = MSG_OK;
  for (int column = 0; rc == MSG_OK && column < MSG_COLUMN_COUNT; column++) {
    bool is_same;
    rc = is_as_scanned(w->row->columns, column, columns[column], &is_same, err);
    if (column == MSG_FIELD_PROCESSED_BY)
      w->adds_marks = !is_same;
    else if (rc == MSG_OK && (!is_same || (column == MSG_FIELD_TTL && renews)))
      rc = read_change(w, column, columns[column], err);
  }
  return rc;
}

/* Any column may be assigned the value that the edit gives it anyway. */
static int check_effects(msg_target *target, const change *w, sqlite3_value **columns,
                         msg_err *err) {
  msg_message stored = MSG_MESSAGE_INIT;
  const msg_message *before = w->row->scanned ? w->row->scanned : &stored;
  int rc = w->row->scanned ? MSG_OK : msg_target_read(target, &stored, err);
  if (rc != MSG_OK)
    return rc;
  const msg_message after = msg_update_result(&w->update, before, msg_clock_now_ms());
  scanned_columns result;
  rc = note_columns(w->c, target->opened, &after, &result, err);
  for (int column = 0; rc == MSG_OK && column < MSG_COLUMN_COUNT; column++) {
    bool is_same = true;
    if (w->effects >> column & 1)
      rc = is_as_scanned(&result, column, columns[column], &is_same, err);
    if (rc == MSG_OK && !is_same)
      rc = refuse_change(msg_column_name(column), err);
  }
  msg_message_clear(&stored);
  return rc;
}

static int write_change(msg_browse_table *t, msg_target *target, change *w, sqlite3_value *marks,
                        msg_err *err) {
  const msg_rowid *row = target->row;
  const struct msg_browse_writes *writes = &t->writes;
  msg_update *u = &w->update;
  const bool needs_unclaimed = u->has_deliver_at || u->content_fields;
  const bool edits = needs_unclaimed || u->has_priority || u->has_ttl || u->makes_ready;
  if (!edits && !w->adds_marks)
    return MSG_OK;
  /* A statement that has picked just this job fails if the job has ended since the scan, if a
   * worker has claimed it, or if somebody has changed its content. */
  const bool is_alone = writes->has_one_id && writes->asked == 1;
  if (needs_unclaimed && row->state != MSG_STATE_CLAIMED && !is_alone)
    u->expect.refused |= 1U << MSG_STATE_CLAIMED;
  if (u->ttl_ms > 0 && row->scanned && row->scanned->part_of)
    return msg_dependency_refuse_lifetime(row->scanned->part_of, err);
  const int rc = w->adds_marks ? msg_marks_add(w->c, target, marks, err) : MSG_OK;
  if (rc != MSG_OK || !edits)
    return rc;
  const msg_edit edit = {.id = row->id, .update = *u};
  return msg_edit_write(target->opened->node, &target->call, &edit, row->scanned,
                        is_alone && row->columns->is_job, err);
}

static int change_target(msg_browse_table *t, msg_target *target, sqlite3_value **columns,
                         msg_err *err) {
  const msg_rowid *row = target->row;
  if (!row->columns)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "this SQLite has not read all columns for an UPDATE: use another version");
  /* An expired job counts as cancelled, so a new lifetime must not bring it back. */
  if (row->columns->is_job && row->state == MSG_STATE_EXPIRED)
    return MSG_NOTFOUND;
  /* The caller of a call waits no longer than its expiry. */
  change w = {.c = t->table.c,
              .row = row,
              .update = {.keeps_alive = !row->columns->is_call, .expect = target->expect}};
  msg_options_init(&w.options);
  int rc = read_changes(&w, columns, err);
  if (rc == MSG_OK && w.effects)
    rc = check_effects(target, &w, columns, err);
  if (rc == MSG_OK)
    rc = write_change(t, target, &w, columns[MSG_FIELD_PROCESSED_BY], err);
  msg_options_clear(&w.options);
  return rc;
}

int msg_update_row(msg_browse_table *t, sqlite3_value **argv, msg_err *err) {
  msg_target target;
  if (sqlite3_value_int64(argv[0]) != sqlite3_value_int64(argv[1]))
    return refuse_change("rowid", err);
  int rc = msg_target_begin(t, argv[0], "UPDATE", &target, err);
  return rc == MSG_OK ? change_target(t, &target, argv + 2, err) : rc;
}
