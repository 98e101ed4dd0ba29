#include "engine/flow/level.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "engine/node/node_int.h"
#include "model/fields.h"

#define KIND "flow"
enum { DROP_BATCH = 20000, WRITE_TRIES = 100 };

typedef struct flow_state {
  int64_t full_at; /* The high_water that was reached, or 0. A changed limit voids the mark. */
  int64_t dropped;
  int64_t version;
} flow_state;

static flow_state decode(const char *body, int64_t version) {
  return (flow_state){msg_fields_int(body, "full_at", 0), msg_fields_int(body, "dropped", 0),
                      version};
}

static int read_state(const msg_limited_topic *t, flow_state *out, msg_err *err) {
  char *body = NULL;
  int64_t version = MSG_RECORD_ABSENT;
  int rc = MSG_STORE(t, t->session, records.get, KIND, t->topic, &body, &version, err);
  *out = decode(body, version);
  msg_free(body);
  return rc;
}

static int write_state(const msg_limited_topic *t, const flow_state *state, msg_err *err) {
  if (!state->full_at && !state->dropped)
    return MSG_STORE(t, t->session, records.remove, KIND, t->topic, state->version, err);
  char body[64];
  snprintf(body, sizeof body, "full_at=%lld dropped=%lld", (long long)state->full_at,
           (long long)state->dropped);
  msg_named_record record = {KIND, t->topic, body, state->version};
  return MSG_STORE(t, t->session, records.put, &record, err);
}

static bool has_low_water(const msg_topic_policy *p) {
  return p->low_water >= 0 && p->on_full != MSG_ON_FULL_DROP_OLDEST;
}

static bool is_full(const msg_topic_policy *p, int64_t depth, int64_t full_at) {
  bool draining = has_low_water(p) && full_at == p->high_water && depth > p->low_water;
  return p->high_water > 0 && (depth >= p->high_water || draining);
}

static bool is_limited(void *policies, const char *topic) {
  return msg_policies_merge(policies, topic, MSG_POLICY_FLOW).high_water > 0;
}

int64_t msg_level_fair_share(const msg_topic_policy *policy, int64_t senders) {
  int64_t share = policy->high_water / (senders > 1 ? senders : 1);
  return share > 1 ? share : 1;
}

static int measure(const msg_limited_topic *t, msg_usage *out, msg_err *err) {
  *out = (msg_usage){0};
  int rc = MSG_STORE(t, t->session, flow.measure, t->topic, t->sender, out, err);
  if (rc != MSG_NOTFOUND)
    return rc;
  /* A policy that was just removed, but is still cached, must not start the counters again. */
  msg_policies *current = NULL;
  rc = t->policy_is_new ? MSG_OK : msg_policies_load(t->session, &current, err);
  bool limited = t->policy_is_new || is_limited(current, t->topic);
  msg_policies_release(current);
  if (rc != MSG_OK || !limited)
    return rc;
  rc = MSG_STORE(t, t->session, flow.track, t->topic, err);
  return rc == MSG_OK ? MSG_STORE(t, t->session, flow.measure, t->topic, t->sender, out, err) : rc;
}

int msg_level_read(const msg_limited_topic *t, msg_level *out, msg_err *err) {
  flow_state state = {0};
  int rc = has_low_water(t->policy) ? read_state(t, &state, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = measure(t, &out->usage, err);
  if (rc != MSG_OK)
    return rc;
  out->full = is_full(t->policy, out->usage.depth, state.full_at);
  int64_t full_at = out->full ? t->policy->high_water : 0;
  if (!has_low_water(t->policy) || state.full_at == full_at)
    return MSG_OK;
  state.full_at = full_at;
  rc = write_state(t, &state, err);
  return rc == MSG_LOCKED ? MSG_OK : rc; /* Another sender has recorded what it measured. */
}

/* --- dropping ------------------------------------------------------------------------------ */

typedef struct largest_sender {
  char name[MSG_NODE_MAX + 1];
  int64_t depth;
} largest_sender;

static int note_sender(void *arg, const char *topic, const char *sender, int64_t depth,
                       msg_err *err) {
  largest_sender *largest = arg;
  (void)topic, (void)err;
  if (depth > largest->depth) {
    largest->depth = depth;
    snprintf(largest->name, sizeof largest->name, "%s", sender);
  }
  return MSG_OK;
}

static size_t at_most(size_t n, int64_t limit) {
  if (limit <= 0)
    return 0;
  return (uint64_t)limit < n ? (size_t)limit : n;
}

/* Finds up to *n messages. A fair topic takes them from the sender most above its share. */
static int choose_drops(const msg_limited_topic *t, int64_t senders, msg_oid *ids, size_t *n,
                        msg_err *err) {
  largest_sender largest = {0};
  int rc = t->policy->fair
               ? MSG_STORE(t, t->session, flow.senders, t->topic, note_sender, &largest, err)
               : MSG_OK;
  size_t found = at_most(*n, largest.depth - msg_level_fair_share(t->policy, senders));
  if (rc == MSG_OK && found > 0)
    rc = MSG_STORE(t, t->session, flow.oldest, t->topic, largest.name, ids, &found, err);
  if (rc == MSG_OK && found == 0)
    return MSG_STORE(t, t->session, flow.oldest, t->topic, NULL, ids, n, err);
  *n = found;
  return rc;
}

static int count_drops(const msg_limited_topic *t, int64_t dropped, msg_err *err) {
  int rc = MSG_LOCKED;
  for (int i = 0; rc == MSG_LOCKED && i < WRITE_TRIES; i++) {
    flow_state state;
    rc = read_state(t, &state, err);
    state.dropped += dropped;
    if (rc == MSG_OK)
      rc = write_state(t, &state, err);
  }
  return rc;
}

static int drop_excess(const msg_limited_topic *t, msg_usage usage, msg_err *err) {
  const int64_t high_water = t->policy->high_water;
  int64_t remaining = usage.depth - high_water; /* Later senders drop their own excess. */
  msg_oid *ids = msg_alloc(at_most(DROP_BATCH, remaining) * sizeof *ids);
  int rc = ids ? MSG_OK : msg_err_nomem(err);
  while (rc == MSG_OK && remaining > 0) {
    size_t n = at_most(DROP_BATCH, remaining);
    int64_t dropped = 0;
    rc = choose_drops(t, usage.senders, ids, &n, err);
    /* Without a lock, count again after choosing. Concurrent senders then drop the same messages,
     * instead of each dropping the whole excess. */
    if (rc == MSG_OK && !msg_session_is_local(t->session))
      rc = measure(t, &usage, err);
    n = at_most(n, usage.depth - high_water);
    if (rc == MSG_OK && n > 0)
      rc = MSG_STORE(t, t->session, flow.drop, t->topic, ids, n, t->keep_ms, &dropped, err);
    if (rc != MSG_OK || dropped == 0)
      break;
    msg_deliver_doubt(t->node->store);
    remaining -= dropped;
    rc = count_drops(t, dropped, err);
  }
  msg_free(ids);
  return rc;
}

int msg_level_enforce(const msg_limited_topic *t, msg_err *err) {
  msg_level level;
  int rc = msg_level_read(t, &level, err);
  if (rc == MSG_OK && t->policy->on_full == MSG_ON_FULL_DROP_OLDEST)
    rc = drop_excess(t, level.usage, err);
  return rc;
}

/* --- a changed policy ---------------------------------------------------------------------- */

typedef struct changed_policy {
  msg_limited_topic limit; /* Its topic is the policy's pattern. */
  msg_pattern *pattern;
  msg_texts topics; /* The topics that the pattern matches. */
  bool nomem;
} changed_policy;

static bool note_topic(void *arg, const char *topic) {
  changed_policy *c = arg;
  if (msg_pattern_match(c->pattern, topic) && msg_texts_add(&c->topics, topic) != MSG_OK)
    c->nomem = true;
  return true;
}

static int note_count(void *arg, const msg_count *count) {
  note_topic(arg, count->name);
  return MSG_OK;
}

/* Measures the topics of a policy with a limit, which starts their counters and marks the full
 * ones. A send would do so too, but a refused INSERT rolls that back, and the topic may drain
 * before it. The other policies are read only if one of them may take precedence for a topic. */
static int update_topics(changed_policy *c, msg_err *err) {
  msg_limited_topic t = c->limit;
  msg_session *session = t.session;
  msg_policies *all = NULL;
  bool limits = t.policy->high_water > 0;
  bool governs = limits && msg_pattern_kind_of(c->pattern) == MSG_PATTERN_EXACT;
  int rc = MSG_OK;
  if (governs)
    note_topic(c, t.topic);
  else
    rc = limits ? session->ops->admin.topics(session, NULL, note_count, c, err)
                : session->ops->flow.untrack(session, note_topic, c, err);
  if (rc == MSG_OK && c->topics.n > 0 && !governs)
    rc = msg_policies_load(session, &all, err);
  if (rc == MSG_OK && c->topics.n > 0 && !limits)
    rc = session->ops->flow.untrack(session, is_limited, all, err);
  for (size_t i = 0; rc == MSG_OK && limits && i < c->topics.n; i++) {
    const char *source = msg_policies_source(all, c->topics.at[i], MSG_POLICY_FLOW);
    msg_level level;
    t.topic = c->topics.at[i];
    if (governs || (source && strcmp(source, c->limit.topic) == 0))
      rc = msg_level_read(&t, &level, err);
  }
  msg_texts_clear(&c->topics);
  msg_policies_release(all);
  return rc == MSG_OK && c->nomem ? msg_err_nomem(err) : rc;
}

int msg_level_policy_changed(msg_node *node, msg_session *session, const msg_change *change,
                             msg_err *err) {
  const msg_topic_policy policy = msg_topic_policy_decode(change->body ? change->body : "");
  changed_policy c = {.limit = {node, session, change->name, node->id, &policy, true, 0}};
  bool same = change->body && change->previous && strcmp(change->body, change->previous) == 0;
  if (same || !(msg_session_is_local(session) || (policy.high_water > 0 && has_low_water(&policy))))
    return MSG_OK;
  int rc = msg_pattern_new(change->name, &c.pattern, NULL);
  if (rc != MSG_OK) /* A stored pattern that is invalid matches nothing, and can be removed. */
    return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
  rc = update_topics(&c, err);
  msg_pattern_free(c.pattern);
  return rc;
}

/* --- all topics ---------------------------------------------------------------------------- */

typedef struct topic_list {
  struct topic_entry {
    char *name;
    int64_t depth;
    flow_state state;
  } * at;
  size_t n, cap;
} topic_list;

static int add_topic(topic_list *l, const char *name, int64_t depth, flow_state state) {
  if (msg_grow(&l->at, &l->cap, l->n + 1, sizeof *l->at) != MSG_OK)
    return MSG_NOMEM;
  l->at[l->n] = (struct topic_entry){msg_strdup(name), depth, state};
  return l->at[l->n++].name ? MSG_OK : MSG_NOMEM;
}

static int add_count(void *list, const msg_count *count) {
  return add_topic(list, count->name, count->depth - count->marked, (flow_state){0});
}

static int add_record(void *list, const msg_named_record *record, msg_err *err) {
  (void)err;
  return add_topic(list, record->name, 0, decode(record->body, record->version));
}

static int compare_topics(const void *a, const void *b) {
  return strcmp(((const struct topic_entry *)a)->name, ((const struct topic_entry *)b)->name);
}

int msg_level_list(msg_session *session, msg_level_fn fn, void *arg, msg_err *err) {
  const msg_record_range records = {.kind = KIND};
  msg_policies *policies = NULL;
  topic_list topics = {0};
  int rc = msg_policies_load(session, &policies, err);
  if (rc == MSG_OK)
    rc = session->ops->records.list(session, &records, add_record, &topics, err);
  if (rc == MSG_OK || rc == MSG_AUTH) /* A user who may not read records still sees the depths. */
    rc = session->ops->admin.topics(session, NULL, add_count, &topics, err);
  if (rc == MSG_OK && topics.n > 0)
    qsort(topics.at, topics.n, sizeof *topics.at, compare_topics);
  for (size_t i = 0; rc == MSG_OK && i < topics.n;) {
    msg_level_row row = {.topic = topics.at[i].name};
    int64_t full_at = 0;
    for (; i < topics.n && strcmp(topics.at[i].name, row.topic) == 0; i++) {
      row.depth += topics.at[i].depth;
      row.dropped += topics.at[i].state.dropped;
      full_at += topics.at[i].state.full_at;
    }
    row.policy = msg_policies_merge(policies, row.topic, MSG_POLICY_FLOW | MSG_POLICY_PAUSED);
    row.policy_name = msg_policies_source(
        policies, row.topic, row.policy.high_water > 0 ? MSG_POLICY_FLOW : MSG_POLICY_RULES);
    row.full = is_full(&row.policy, row.depth, full_at);
    rc = fn(arg, &row);
  }
  for (size_t i = 0; i < topics.n; i++)
    msg_free(topics.at[i].name);
  msg_free(topics.at);
  msg_policies_release(policies);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
