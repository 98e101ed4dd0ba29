/* msg_policies: one row for each topic or pattern. */
#include "engine/node/policies.h"
#include "base/mem.h"
#include "engine/write/records.h"
#include "ext/host/values.h"
#include "ext/vtab/flow.h"
#include "ext/vtab/record_table.h"
#include "model/coerce.h"

enum { PAUSED = 6, COLUMNS = 1 + MSG_POLICY_COLUMNS + 1 };

static void show(const char *body, msg_rows *rows, msg_value *row) {
  msg_topic_policy policy = msg_topic_policy_decode(body);
  (void)rows;
  for (int k = 0; k < MSG_POLICY_COLUMNS; k++)
    row[1 + k] = msg_topic_policy_column(&policy, k);
}

/* A row that takes the place of a paused one keeps that pause, unless the statement sets
 * `paused`. */
static int keep_pause(const msg_record_row *row, msg_topic_policy *policy, msg_err *err) {
  char *taken = NULL;
  int rc =
      row->renames ? msg_records_get(row->call, MSG_POLICY_KIND, row->name, &taken, err) : MSG_OK;
  const char *replaced = row->updates ? taken : row->old_body;
  if (replaced && msg_topic_policy_decode(replaced).paused)
    msg_topic_policy_set_paused(policy, true);
  msg_free(taken);
  return rc;
}

static int encode(const msg_record_row *row, char **body, msg_err *err) {
  msg_topic_policy policy = msg_topic_policy_none;
  const msg_topic_policy old = row->updates ? msg_topic_policy_decode(row->old_body) : policy;
  msg_value values[MSG_POLICY_COLUMNS];
  msg_pattern *pattern = NULL;
  int rc = msg_pattern_new(row->name, &pattern, err);
  msg_pattern_free(pattern);
  for (int k = 0; rc == MSG_OK && k < MSG_POLICY_COLUMNS; k++) {
    if (!msg_record_row_gives(row, 1 + k))
      values[k] = msg_topic_policy_column(&old, k);
    else
      rc = msg_value_read(row->columns[1 + k], &values[k], err);
  }
  if (rc == MSG_OK)
    rc = msg_topic_policy_from_row(row->name, values, &policy, err);
  if (rc == MSG_OK && (row->updates ? !msg_record_row_gives(row, PAUSED)
                                    : msg_coerce_is_unset(&values[PAUSED - 1])))
    rc = keep_pause(row, &policy, err);
  if (rc != MSG_OK)
    return rc;
  policy.is_legacy = old.is_legacy;
  *body = msg_topic_policy_encode(&policy);
  return *body ? MSG_OK : msg_err_nomem(err);
}

/* A row that only pauses must not keep out a declared policy that keeps the pause. */
static bool gives_way(const char *old_body, const char *body) {
  return msg_topic_policy_decode(old_body).given == MSG_POLICY_PAUSED &&
         msg_topic_policy_decode(body).paused;
}

static const msg_record_table_def TABLE = {
    .snapshot =
        {.name = "msg_policies",
         .usage = "INSERT INTO msg_policies(topic, max_attempts) VALUES ('mail', 5)",
         .summary = "Holds the limits of topics, and their rules for retries and history.",
         .sql =
             "CREATE TABLE x(topic TEXT PRIMARY KEY NOT NULL, high_water INTEGER, low_water "
             "INTEGER,"
             " on_full TEXT, wait_ms INTEGER, fair INTEGER, paused INTEGER, max_claimed INTEGER,"
             " rate_per_s REAL, max_attempts INTEGER, backoff_ms INTEGER, backoff_max_ms INTEGER,"
             " keep_ms INTEGER HIDDEN, fair_groups INTEGER HIDDEN,"
             " node TEXT HIDDEN) WITHOUT ROWID",
         .columns = COLUMNS,
         .load = msg_record_table_load,
         .can_load_one = true,
         .has_node = true},
    .kind = MSG_POLICY_KIND,
    .key_column = "msg_policies: column topic",
    .max_rows = MSG_POLICIES_MAX,
    .too_many = "policies: cover similar topics with a pattern",
    .show = show,
    .encode = encode,
    .gives_way = gives_way,
};

int msg_table_policies_register(msg_connection *c) {
  int rc = msg_record_table_register(c, &TABLE);
  if (rc == SQLITE_OK)
    rc = msg_snapshot_register(c, &msg_flow_table);
  return rc == SQLITE_OK ? msg_snapshot_register(c, &msg_senders_table) : rc;
}
