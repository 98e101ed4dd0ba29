#include "engine/write/pause.h"

#include <string.h>

#include "base/mem.h"
#include "engine/node/policies.h"
#include "engine/outbox/channel.h"
#include "engine/write/records.h"

typedef struct msg_policy_row policy_row;

typedef struct plan {
  msg_node *node;
  const msg_call *call;
  msg_pattern *target;
  bool pauses;
  msg_policies *policies;
  size_t policy_count;
  const policy_row *target_limits;
  msg_texts *names;
  bool marks_target; /* The target was paused in another way, and only gets pauses_new. */
  msg_texts bodies;  /* The changes borrow these texts. */
} plan;

static const policy_row *own_row(const plan *p, const char *name) {
  for (size_t i = 0; i < p->policy_count; i++)
    if (strcmp(msg_pattern_text(p->policies->rows[i].pattern), name) == 0)
      return &p->policies->rows[i];
  return NULL;
}

/* Returns the row that gives a topic or a pattern its limits, or NULL. */
static const policy_row *limits_of(const plan *p, const char *name) {
  const policy_row *own = own_row(p, name);
  return own && !own->only_history ? own : msg_policies_match(p->policies, name);
}

static bool is_paused(const policy_row *row) {
  return row && row->policy.paused;
}

/* ---- choosing the policies ---- */

/* A topic that has its limits from an overlapping pattern is paused by its name. */
static int choose_overlapped(void *arg, const msg_count *topic) {
  const plan *p = arg;
  if (!msg_pattern_match(p->target, topic->name))
    return MSG_OK;
  const policy_row *row = limits_of(p, topic->name);
  if (row == p->target_limits || is_paused(row) ||
      (row && msg_topic_policy_covers(p->target, row->pattern)))
    return MSG_OK;
  return msg_texts_add(p->names, topic->name);
}

static int choose(plan *p, msg_session *session, msg_err *err) {
  const char *target = msg_pattern_text(p->target);
  p->target_limits = limits_of(p, target);
  /* A more specific policy would hide a pattern's pause, so it changes with the pattern. */
  for (size_t i = 0; i < p->policy_count; i++) {
    const policy_row *row = &p->policies->rows[i];
    if (!row->only_history && is_paused(row) != p->pauses &&
        msg_topic_policy_covers(p->target, row->pattern) &&
        msg_texts_add(p->names, msg_pattern_text(row->pattern)) != MSG_OK)
      return MSG_NOMEM;
  }
  if (!p->pauses) {
    if (p->names->n > 0 || !is_paused(p->target_limits))
      return MSG_OK;
    return msg_err_set(err, MSG_INVALID, "'%s' is paused by the policy '%s': resume that pattern",
                       msg_show(target).s, msg_show(msg_pattern_text(p->target_limits->pattern)).s);
  }
  const policy_row *own = own_row(p, target);
  p->marks_target = is_paused(own) && !own->policy.pauses_new;
  if (!is_paused(p->target_limits) && msg_texts_add(p->names, target) != MSG_OK)
    return MSG_NOMEM;
  if (msg_pattern_kind_of(p->target) == MSG_PATTERN_EXACT)
    return MSG_OK;
  return session->ops->admin.topics(session, NULL, choose_overlapped, p, err);
}

/* ---- changing them ---- */

static int encode(plan *p, const msg_topic_policy *policy, const char **out) {
  char *body = msg_topic_policy_encode(policy);
  *out = body ? msg_texts_keep(&p->bodies, body) : NULL;
  msg_free(body);
  return *out ? MSG_OK : MSG_NOMEM;
}

static int make_change(plan *p, const char *name, msg_change *change) {
  const policy_row *own = own_row(p, name), *limits = limits_of(p, name);
  bool drops_copy = !p->pauses && own && own->policy.for_pause;
  msg_topic_policy policy = limits && !drops_copy ? limits->policy : msg_topic_policy_none;
  policy.paused = policy.pauses_new = p->pauses;
  if (!(p->pauses && is_paused(own)))
    policy.for_pause = p->pauses && (!own || own != limits);
  policy.keep_ms = own ? own->policy.keep_ms : MSG_POLICY_UNSET;
  *change = (msg_change){.kind = MSG_POLICY_KIND, .name = name};
  if (own && encode(p, &own->policy, &change->previous) != MSG_OK)
    return MSG_NOMEM;
  bool removes = drops_copy && policy.keep_ms == MSG_POLICY_UNSET;
  return removes ? MSG_OK : encode(p, &policy, &change->body);
}

static int write_changes(plan *p, msg_err *err) {
  size_t count = p->names->n + p->marks_target;
  msg_unit unit = {.changes = msg_zalloc(count * sizeof(msg_change)), .change_count = count};
  int rc = unit.changes ? MSG_OK : MSG_NOMEM;
  for (size_t i = 0, total = p->policy_count; rc == MSG_OK && i < unit.change_count; i++) {
    const char *name = i < p->names->n ? p->names->at[i] : msg_pattern_text(p->target);
    rc = make_change(p, name, &unit.changes[i]);
    if (rc == MSG_OK && !unit.changes[i].previous && ++total > MSG_POLICIES_MAX)
      rc = msg_err_set(err, MSG_INVALID,
                       "pausing '%s' needs a new policy, but a queue has at most %d policies",
                       msg_show(name).s, MSG_POLICIES_MAX);
  }
  if (rc == MSG_OK)
    rc = msg_node_write(p->node, p->call, &unit, err);
  msg_free(unit.changes);
  return rc;
}

static int read_and_change(msg_session *session, void *arg, msg_err *err) {
  plan *p = arg;
  msg_texts_clear(p->names); /* The store may repeat its transaction. */
  const msg_record_range all = {.kind = MSG_POLICY_KIND};
  int rc = msg_records_list(p->call, &all, msg_policies_add_record, &p->policies, err);
  if (rc != MSG_OK)
    goto done;
  msg_policies_sort(p->policies);
  p->policy_count = p->policies ? p->policies->n : 0;
  rc = choose(p, session, err);
  if (rc != MSG_OK || (p->names->n == 0 && !p->marks_target))
    goto done;
  msg_texts_sort_unique(p->names);
  rc = write_changes(p, err);
done:
  msg_policies_release(p->policies);
  p->policies = NULL;
  msg_texts_clear(&p->bodies);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

int msg_pause_set(msg_node *node, const msg_call *call, const char *topic, bool paused,
                  msg_texts *names, msg_err *err) {
  plan p = {.node = node, .call = call, .pauses = paused, .names = names};
  int rc = msg_pattern_new(topic, &p.target, err);
  if (rc == MSG_OK && call->channel)
    rc = msg_channel_deliver_changes(call->channel, call, err);
  if (rc == MSG_OK)
    rc = msg_session_run(call->session, read_and_change, &p, err);
  msg_pattern_free(p.target);
  return rc;
}

/* ---- new policies ---- */

int msg_pause_inherit(const msg_call *call, const msg_pattern *pattern, msg_topic_policy *policy,
                      msg_err *err) {
  const msg_record_range marked = {.kind = MSG_POLICY_KIND, .containing = "pauses_new=1"};
  bool only_keeps = msg_topic_policy_only_keeps(policy);
  msg_policies *set = NULL;
  int rc = msg_records_list(call, &marked, msg_policies_add_record, &set, err);
  for (size_t i = 0; rc == MSG_OK && set && i < set->n; i++) {
    const policy_row *row = &set->rows[i];
    bool is_replaced = strcmp(msg_pattern_text(row->pattern), msg_pattern_text(pattern)) == 0;
    if (!row->policy.pauses_new || !msg_topic_policy_covers(row->pattern, pattern) ||
        (only_keeps && !is_replaced))
      continue;
    if (only_keeps && row->policy.for_pause) { /* The copied limits stay until the pause ends. */
      int64_t keep_ms = policy->keep_ms;
      *policy = row->policy;
      policy->keep_ms = keep_ms;
    }
    policy->paused = 1;
    policy->pauses_new |= is_replaced;
    policy->for_pause |= only_keeps; /* After the pause, the row sets only keep_ms again. */
  }
  msg_policies_release(set);
  return rc;
}
