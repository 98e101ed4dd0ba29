/* msg_flow and msg_senders: how full each topic is, and who has filled it. */
#include "ext/vtab/flow.h"

#include <string.h>

#include "engine/flow/level.h"

static int add_level(void *rows, const msg_level_row *level) {
  enum {
    FLOW_TOPIC,
    FLOW_POLICY,
    FLOW_DEPTH,
    FLOW_HIGH_WATER,
    FLOW_FULL,
    FLOW_PAUSED,
    FLOW_DROPPED
  };
  const msg_topic_policy *policy = &level->policy;
  msg_value *row = msg_rows_add(rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(rows, &row[FLOW_TOPIC], level->topic);
  if (level->policy_name)
    msg_rows_text(rows, &row[FLOW_POLICY], level->policy_name);
  row[FLOW_DEPTH] = msg_value_int(level->depth);
  if (policy->high_water > 0)
    row[FLOW_HIGH_WATER] = msg_value_int(policy->high_water);
  row[FLOW_FULL] = msg_value_int(level->full);
  row[FLOW_PAUSED] = msg_value_int(policy->paused);
  row[FLOW_DROPPED] = msg_value_int(level->dropped);
  return msg_rows_status(rows);
}

static int load_flow(msg_table *t, msg_rows *rows, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(t, NULL, MSG_CALL_READ, &o, &call, err);
  return rc == MSG_OK ? msg_level_list(call.session, add_level, rows, err) : rc;
}

enum { TOPIC, SENDER, DEPTH, SHARE, FAIR_SHARE, SENDER_COLUMNS };

static int add_sender(void *rows, const char *topic, const char *sender, int64_t depth,
                      msg_err *err) {
  msg_value *row = msg_rows_add(rows);
  if (row) {
    msg_rows_text(rows, &row[TOPIC], topic);
    msg_rows_text(rows, &row[SENDER], sender);
    row[DEPTH] = msg_value_int(depth);
  }
  return msg_rows_status(rows) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static void fill_shares(const msg_rows *rows, const msg_policies *policies) {
  msg_value(*row)[SENDER_COLUMNS] = (msg_value(*)[SENDER_COLUMNS])rows->cells;
  for (size_t first = 0, end = 0; first < rows->n; first = end) {
    const char *topic = row[first][TOPIC].p;
    const msg_topic_policy policy = msg_policies_merge(policies, topic, MSG_POLICY_FLOW);
    double total = 0;
    for (; end < rows->n && strcmp(row[end][TOPIC].p, topic) == 0; end++)
      total += (double)row[end][DEPTH].i;
    for (size_t i = first; i < end; i++) {
      row[i][SHARE] = (msg_value){.type = MSG_REAL, .r = (double)row[i][DEPTH].i / total};
      if (policy.fair)
        row[i][FAIR_SHARE] = msg_value_int(msg_level_fair_share(&policy, (int64_t)(end - first)));
    }
  }
}

static int load_senders(msg_table *t, msg_rows *rows, msg_err *err) {
  msg_policies *policies = NULL;
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(t, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_policies_load(call.session, &policies, err);
  if (rc == MSG_OK || rc == MSG_AUTH) /* Only fair_share needs the policies. */
    rc = call.session->ops->flow.senders(call.session, NULL, add_sender, rows, err);
  if (rc == MSG_OK)
    fill_shares(rows, policies);
  msg_policies_release(policies);
  return rc;
}

const msg_snapshot_def msg_flow_table = {
    .name = "msg_flow",
    .summary = "Shows how full each topic is, compared with its policy.",
    .sql = "CREATE TABLE x(topic TEXT, policy TEXT, depth INTEGER, high_water INTEGER,"
           " is_full INTEGER, paused INTEGER, dropped INTEGER)",
    .columns = 7,
    .load = load_flow,
};

const msg_snapshot_def msg_senders_table = {
    .name = "msg_senders",
    .summary = "Shows each sender's share of a topic.",
    .sql = "CREATE TABLE x(topic TEXT, sender TEXT, depth INTEGER, share REAL, fair_share INTEGER)",
    .columns = SENDER_COLUMNS,
    .load = load_senders,
};
