#include "engine/write/pause.h"

#include "base/mem.h"
#include "engine/node/policies.h"
#include "engine/outbox/pending.h"
#include "engine/write/records.h"

typedef struct pause_request {
  msg_node *node;
  const msg_call *call;
  msg_pattern *target;
  bool pauses, changed;
} pause_request;

static int refuse_wider_pause(const pause_request *p, msg_err *err) {
  const msg_record_range all = {.kind = MSG_POLICY_KIND};
  msg_policies *set = NULL;
  int rc = msg_records_list(p->call, &all, msg_policies_add_record, &set, err);
  msg_policies_sort(set);
  for (size_t i = 0; rc == MSG_OK && set && i < set->n; i++)
    if (set->rows[i].policy.paused && msg_topic_policy_covers(set->rows[i].pattern, p->target))
      rc = msg_err_set(err, MSG_INVALID, "'%s' is paused by the policy '%s': resume that pattern",
                       msg_show(msg_pattern_text(p->target)).s,
                       msg_show(msg_pattern_text(set->rows[i].pattern)).s);
  msg_policies_release(set);
  return rc;
}

static int write_policy(const pause_request *p, const msg_topic_policy *policy,
                        const char *previous, msg_err *err) {
  const char *name = msg_pattern_text(p->target);
  int rc =
      previous ? MSG_OK : msg_records_check_fewer(p->call, MSG_POLICY_KIND, MSG_POLICIES_MAX, err);
  if (rc == MSG_EXISTS)
    return msg_err_set(err, MSG_INVALID,
                       "pausing '%s' needs a new policy, but a queue has at most %d policies",
                       msg_show(name).s, MSG_POLICIES_MAX);
  char *body = NULL;
  if (rc == MSG_OK && policy->given && !(body = msg_topic_policy_encode(policy)))
    rc = msg_err_nomem(err);
  msg_change change = {MSG_POLICY_KIND, name, body, previous};
  if (rc == MSG_OK)
    rc = msg_node_write(p->node, p->call, &(msg_unit){.changes = &change, .change_count = 1}, err);
  msg_free(body);
  return rc;
}

static int read_and_change(msg_session *session, void *arg, msg_err *err) {
  pause_request *p = arg;
  char *previous = NULL;
  (void)session;
  int rc = msg_records_get(p->call, MSG_POLICY_KIND, msg_pattern_text(p->target), &previous, err);
  msg_topic_policy policy = previous ? msg_topic_policy_decode(previous) : msg_topic_policy_none;
  p->changed = policy.paused != p->pauses;
  msg_topic_policy_set_paused(&policy, p->pauses);
  if (rc == MSG_OK && p->changed)
    rc = write_policy(p, &policy, previous, err);
  else if (rc == MSG_OK && !p->pauses)
    rc = refuse_wider_pause(p, err);
  msg_free(previous);
  return rc;
}

int msg_pause_set(msg_node *node, const msg_call *call, const char *topic, bool paused,
                  bool *changed, msg_err *err) {
  pause_request p = {.node = node, .call = call, .pauses = paused};
  int rc = msg_pattern_new(topic, &p.target, err);
  if (rc == MSG_OK && call->channel)
    rc = msg_channel_deliver_changes(call->channel, call, err);
  if (rc == MSG_OK)
    rc = msg_session_run(call->session, read_and_change, &p, err);
  msg_pattern_free(p.target);
  *changed = p.changed;
  return rc;
}
