/* msg_schedules: one row for each recurring job. */
#include <string.h>

#include "base/mem.h"
#include "engine/coordination/schedule.h"
#include "ext/convert/json.h"
#include "ext/vtab/record_table.h"
#include "model/coerce.h"

enum { NAME, SCHEDULE, TOPIC, VALUE, OPTIONS, NEXT_AT, PAUSED, NODE, COLUMNS };

/* An unreadable schedule shows only its name, so that it can still be deleted or replaced. */
static void show(const char *body, msg_rows *rows, msg_value *row) {
  msg_schedule s;
  int rc = msg_schedule_decode(body, &s, NULL);
  if (rc == MSG_OK) {
    msg_rows_text(rows, &row[SCHEDULE], s.expression);
    msg_rows_text(rows, &row[TOPIC], s.job.topic);
    msg_rows_text(rows, &row[OPTIONS], s.options[0] ? s.options : NULL);
    if (s.next_ms != MSG_NEVER)
      row[NEXT_AT] = msg_value_int(s.next_ms);
    row[PAUSED] = msg_value_int(s.paused);
    rc = msg_value_copy(&row[VALUE], &s.job.value);
  }
  rows->nomem |= rc == MSG_NOMEM;
  msg_message_clear(&s.job);
}

/* A column that is omitted, NULL or empty leaves the tick or the pause as it is. */
static int check_is_set(const msg_record_row *row, int column, bool *is_set, msg_err *err) {
  msg_value value = {0};
  int rc = msg_record_row_gives(row, column) ? msg_value_read(row->columns[column], &value, err)
                                             : MSG_OK;
  *is_set = rc == MSG_OK && !msg_coerce_is_unset(&value);
  return rc;
}

static int read_timing(const msg_record_row *row, const msg_schedule *old, msg_schedule *s,
                       msg_err *err) {
  const char *expression = old->expression;
  int64_t first_ms = MSG_NEVER;
  bool is_set;
  int rc = check_is_set(row, PAUSED, &is_set, err);
  if (is_set)
    rc = msg_arg_bool(row->columns[PAUSED], "column paused", &s->paused, err);
  if (rc == MSG_OK)
    rc = check_is_set(row, NEXT_AT, &is_set, err);
  if (rc == MSG_OK && is_set)
    rc = msg_arg_int(row->columns[NEXT_AT], "column next_at", 1, MSG_TIME_MAX_MS, &first_ms, err);
  if (rc == MSG_OK && msg_record_row_gives(row, SCHEDULE))
    rc = msg_arg_text(row->columns[SCHEDULE], "column schedule", &expression, err);
  if (rc != MSG_OK)
    return rc;
  return msg_schedule_plan(s, row->name, expression, old->job.topic ? old : NULL, first_ms,
                           row->call->session->ops->records.now_ms(row->call->session), err);
}

/* Fills o->m as a send would. *text receives the options as JSON text, unless they are NULL. */
static int read_options(const msg_record_row *row, const char *topic, msg_options *o,
                        msg_value *text, msg_err *err) {
  msg_value given = {0};
  int rc = msg_options_read(row->c, row->columns[OPTIONS], MSG_VERB_ENQUEUE, o, err);
  if (rc == MSG_OK && (o->has_deliver_at || o->node || !msg_oid_is_zero(&o->m.id)))
    rc = msg_err_set(err, MSG_INVALID,
                     "the options id, deliver_at and node belong to a single send: leave them out");
  if (rc == MSG_OK)
    rc = msg_value_read(row->columns[OPTIONS], &given, err);
  if (rc == MSG_OK && given.n > 0)
    rc = msg_json_decode(row->c, &given, "options", text, err);
  if (rc == MSG_OK && text->n > 0 && !msg_utf8_valid(text->p, text->n))
    rc = msg_err_set(err, MSG_INVALID, "the options are not valid UTF-8: encode them as UTF-8");
  if (rc != MSG_OK)
    return rc;
  o->m.topic = msg_strdup(topic);
  return o->m.topic ? msg_node_fill(row->node, &o->m, o, err) : msg_err_nomem(err);
}

/* Lays the given columns over `old`. The new schedule only borrows its parts. */
static int merge(const msg_record_row *row, const msg_schedule *old, char **body, msg_err *err) {
  msg_schedule s = *old;
  const char *topic = old->job.topic;
  msg_value text = {0};
  char *json = NULL;
  msg_options options;
  msg_options_init(&options);
  int rc = read_timing(row, old, &s, err);
  if (rc == MSG_OK && msg_record_row_gives(row, TOPIC))
    rc = msg_arg_text(row->columns[TOPIC], "column topic", &topic, err);
  if (rc == MSG_OK)
    rc = msg_topic_check(topic, err);
  if (rc == MSG_OK && msg_record_row_gives(row, OPTIONS)) {
    rc = read_options(row, topic, &options, &text, err);
    s.job = options.m;
    s.options = json = msg_strndup(text.n ? text.p : "", text.n);
    if (!json)
      rc = msg_err_nomem(err);
  }
  s.job.topic = (char *)topic;
  s.job.value = old->job.value;
  if (rc == MSG_OK && msg_record_row_gives(row, VALUE))
    rc = msg_value_read_updated(row->columns[VALUE], row->updates && old->job.value.json,
                                &s.job.value, err);
  if (rc == MSG_OK && msg_store_has(row->call->session->store, MSG_CAP_SERVER))
    rc = row->call->session->ops->validate(row->call->session, &s.job, err);
  if (rc == MSG_OK)
    rc = msg_schedule_encode(&s, body, err);
  msg_free(json);
  msg_value_clear(&text);
  msg_options_clear(&options);
  return rc;
}

static int encode(const msg_record_row *row, char **body, msg_err *err) {
  msg_schedule old = {0};
  int rc = msg_key_check("name", row->name, err);
  if (rc == MSG_OK && row->old_body)
    rc = msg_schedule_decode(row->old_body, &old, err);
  /* The receipt of the old name may be needed by a new schedule of that name. */
  if (row->renames)
    old.series = msg_oid_new();
  if (rc == MSG_OK || (rc == MSG_CORRUPT && !row->updates))
    rc = merge(row, &old, body, err);
  msg_message_clear(&old.job);
  return rc == MSG_OK ? rc
                      : msg_err_set(err, rc, "schedule '%s': %s", msg_show(row->name).s, err->text);
}

const msg_record_table_def msg_schedules_table = {
    .snapshot = {.name = "msg_schedules",
                 .usage = "INSERT INTO msg_schedules(name, schedule, topic) VALUES ('daily', '0 6 "
                          "* * *', 'mail')",
                 .summary = "Holds the recurring jobs.",
                 .sql = "CREATE TABLE x(name TEXT PRIMARY KEY NOT NULL, schedule TEXT, topic TEXT,"
                        " value, options TEXT, next_at INTEGER, paused INTEGER,"
                        " node TEXT HIDDEN) WITHOUT ROWID",
                 .columns = COLUMNS,
                 .load = msg_record_table_load,
                 .can_load_one = true,
                 .has_node = true},
    .kind = MSG_SCHEDULE_KIND,
    .key_column = "msg_schedules: column name",
    .max_rows = MSG_SCHEDULES_MAX,
    .too_many = "schedules: let one scheduled job enqueue the others",
    .show = show,
    .encode = encode,
};

int msg_table_schedules_register(msg_connection *c) {
  return msg_record_table_register(c, &msg_schedules_table);
}
