/* msg_subscriptions: one row for each pattern of a durable subscription. SQLite lets a writable
 * virtual table have only one key column, so the hidden first column joins name and pattern. */
#include "ext/host/values.h"
#include "ext/vtab/record_table.h"
#include "model/coerce.h"
#include "model/subscription.h"

enum { RECORD, NAME, TOPIC, TTL_MS, NODE, COLUMNS };

static void show(const char *body, msg_rows *rows, msg_value *row) {
  msg_subscription s;
  msg_subscription_decode(row[RECORD].p ? row[RECORD].p : "", body, &s);
  msg_rows_text(rows, &row[NAME], s.name);
  msg_rows_text(rows, &row[TOPIC], s.pattern);
  if (s.ttl_ms != MSG_NEVER)
    row[TTL_MS] = msg_value_int(s.ttl_ms);
}

static int check_topic_column(const char *text, msg_err *err) {
  msg_pattern *pattern = NULL;
  int rc = msg_pattern_new(text, &pattern, err);
  msg_pattern_free(pattern);
  if (rc != MSG_OK || msg_topic_has_events(text))
    return rc;
  return msg_err_set(err, MSG_INVALID,
                     "the internal topic '%s' makes no jobs: receive it with msg_await", text);
}

static int make_name(const msg_record_row *row, char **record, msg_err *err) {
  msg_subscription old;
  msg_subscription_decode(row->updates ? row->name : "", NULL, &old);
  const char *name = old.name, *pattern = old.pattern;
  int rc = MSG_OK;
  if (msg_record_row_gives(row, NAME))
    rc = msg_arg_text(row->columns[NAME], "msg_subscriptions: column name", &name, err);
  if (rc == MSG_OK && msg_record_row_gives(row, TOPIC))
    rc = msg_arg_text(row->columns[TOPIC], "msg_subscriptions: column topic", &pattern, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = msg_topic_check(name, err)) != MSG_OK)
    return msg_err_set(err, rc, "msg_subscriptions: column name is the topic of the jobs: %s",
                       err->text);
  if ((rc = check_topic_column(pattern, err)) != MSG_OK)
    return msg_err_set(err, rc, "msg_subscriptions: column topic: %s", err->text);
  *record = msg_subscription_record(name, pattern);
  return *record ? MSG_OK : msg_err_nomem(err);
}

static int read_ttl(sqlite3_value *column, int64_t *ttl_ms, msg_err *err) {
  msg_value given;
  int rc = msg_value_read(column, &given, err);
  *ttl_ms = MSG_NEVER;
  if (rc != MSG_OK || msg_coerce_is_unset(&given))
    return rc;
  return msg_arg_int(column, "column ttl_ms", 1, MSG_DURATION_MAX_MS, ttl_ms, err);
}

static int encode(const msg_record_row *row, char **body, msg_err *err) {
  msg_session *session = row->call->session;
  msg_subscription s;
  msg_subscription_decode(row->name, row->old_body, &s);
  if (!row->old_body)
    s.since_ms = session->ops->records.now_ms(session);
  int rc =
      msg_record_row_gives(row, TTL_MS) ? read_ttl(row->columns[TTL_MS], &s.ttl_ms, err) : MSG_OK;
  if (rc == MSG_OK && (!row->old_body || row->renames) &&
      msg_store_has(session->store, MSG_CAP_SERVER))
    rc = session->ops->check_subscription(session, s.name, err);
  if (rc == MSG_INVALID || rc == MSG_UNSUPPORTED)
    return msg_err_set(err, rc, "subscription '%s': %s", msg_show(s.name).s, err->text);
  if (rc != MSG_OK)
    return rc;
  *body = msg_subscription_encode(&s);
  return *body ? MSG_OK : msg_err_nomem(err);
}

static const msg_record_table_def TABLE = {
    .snapshot = {.name = "msg_subscriptions",
                 .usage = "INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES "
                          "('billing', 'order.*')",
                 .summary = "Turns each matching broadcast into a job for a service.",
                 .sql = "CREATE TABLE x(name_and_topic TEXT HIDDEN PRIMARY KEY NOT NULL, name TEXT,"
                        " topic TEXT, ttl_ms INTEGER, node TEXT HIDDEN) WITHOUT ROWID",
                 .columns = COLUMNS,
                 .load = msg_record_table_load,
                 .has_node = true},
    .kind = MSG_SUBSCRIPTION_KIND,
    .key_column = "msg_subscriptions: column name_and_topic",
    .max_rows = MSG_SUBSCRIPTIONS_MAX,
    .too_many = "rows in msg_subscriptions: cover similar topics with a pattern",
    .show = show,
    .make_name = make_name,
    .encode = encode,
};

int msg_table_subscriptions_register(msg_connection *c) {
  return msg_record_table_register(c, &TABLE);
}
