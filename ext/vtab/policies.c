/* msg_policies: one row for each topic or pattern. */
#include "engine/node/policies.h"
#include "engine/write/pause.h"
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

static int encode(const msg_record_row *row, char **body, msg_err *err) {
  msg_topic_policy policy = msg_topic_policy_none;
  msg_topic_policy old = row->updates ? msg_topic_policy_decode(row->old_body) : policy;
  old.for_pause = 0; /* An edited row is the user's own, and outlasts its pause. */
  msg_value values[MSG_POLICY_COLUMNS];
  msg_pattern *pattern = NULL;
  int rc = msg_pattern_new(row->name, &pattern, err);
  for (int k = 0; rc == MSG_OK && k < MSG_POLICY_COLUMNS; k++) {
    if (!msg_record_row_gives(row, 1 + k))
      values[k] = msg_topic_policy_column(&old, k);
    else
      rc = msg_value_read(row->columns[1 + k], &values[k], err);
  }
  if (rc == MSG_OK)
    rc = msg_topic_policy_from_row(row->name, values, &policy, err);
  /* A row that only kept history until now begins to override other policies, like a new one. */
  bool is_new = !row->updates || row->renames || msg_topic_policy_only_keeps(&old);
  if (rc == MSG_OK && is_new &&
      (row->updates ? !msg_record_row_gives(row, PAUSED)
                    : msg_coerce_is_unset(&values[PAUSED - 1])))
    rc = msg_pause_inherit(row->call, pattern, &policy, err);
  msg_pattern_free(pattern);
  if (rc != MSG_OK)
    return rc;
  policy.pauses_new = policy.pauses_new && policy.paused;
  *body = msg_topic_policy_encode(&policy);
  return *body ? MSG_OK : msg_err_nomem(err);
}

/* A row that only a pause has made ends with that pause. It must not keep out a declared policy. */
static bool gives_way(const char *old_body, const char *body) {
  msg_topic_policy old = msg_topic_policy_decode(old_body), policy = msg_topic_policy_decode(body);
  return old.for_pause && old.keep_ms == MSG_POLICY_UNSET && policy.pauses_new;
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
             " keep_ms INTEGER HIDDEN, for_pause INTEGER HIDDEN, fair_groups INTEGER HIDDEN,"
             " pauses_new INTEGER HIDDEN, node TEXT HIDDEN) WITHOUT ROWID",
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
