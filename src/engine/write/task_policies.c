#include "engine/write/task_policies.h"

#include <string.h>

#include "base/mem.h"
#include "engine/node/policies.h"
#include "engine/outbox/pending.h"
#include "engine/write/records.h"

typedef struct declaration {
  msg_node *node;
  const msg_call *call;
  const msg_texts *topics;
  const msg_topic_policy *retries; /* This is NULL if the history is declared. */
  size_t *changed;
} declaration;

/* The stored rows, and the changes that they need. The changes own their names and bodies. */
typedef struct plan {
  msg_texts names, bodies;
  msg_policies *set;
  size_t added, removed;
  msg_change *changes;
  size_t n, cap;
} plan;

static int add_stored(void *arg, const msg_named_record *record, msg_err *err) {
  plan *p = arg;
  if (msg_texts_add(&p->names, record->name) != MSG_OK ||
      msg_texts_add(&p->bodies, record->body) != MSG_OK)
    return msg_err_nomem(err);
  return msg_policies_add_record(&p->set, record, err);
}

static const char *stored_body(const plan *p, const char *name) {
  for (size_t i = 0; i < p->names.n; i++)
    if (strcmp(p->names.at[i], name) == 0)
      return p->bodies.at[i];
  return NULL;
}

static msg_topic_policy stored_policy(const plan *p, const char *name) {
  const char *body = stored_body(p, name);
  return body ? msg_topic_policy_decode(body) : msg_topic_policy_none;
}

static bool is_planned(const plan *p, const char *name) {
  for (size_t i = 0; i < p->n; i++)
    if (strcmp(p->changes[i].name, name) == 0)
      return true;
  return false;
}

/* Gives some columns of a row the values that they have in `wanted`. */
static int plan_columns(plan *p, const char *name, const msg_topic_policy *wanted, unsigned columns,
                        msg_err *err) {
  const msg_topic_policy old = stored_policy(p, name);
  msg_topic_policy policy = old;
  msg_topic_policy_copy(&policy, wanted, columns);
  policy.given = (old.given & ~columns) | (wanted->given & columns);
  if (msg_topic_policy_equal(&policy, &old) || is_planned(p, name))
    return MSG_OK;
  msg_pattern *pattern = NULL;
  const int rc = msg_pattern_new(name, &pattern, err);
  msg_pattern_free(pattern);
  if (rc != MSG_OK)
    return rc;
  if (msg_grow(&p->changes, &p->cap, p->n + 1, sizeof *p->changes) != MSG_OK)
    return msg_err_nomem(err);
  msg_change *c = &p->changes[p->n++];
  *c = (msg_change){MSG_POLICY_KIND, msg_strdup(name),
                    policy.given ? msg_topic_policy_encode(&policy) : NULL, stored_body(p, name)};
  p->added += !c->previous;
  p->removed += !policy.given;
  return c->name && (c->body || !policy.given) ? MSG_OK : msg_err_nomem(err);
}

/* Versions up to 0.8.0 gave every row 'none' for its unset limits. In the row of the exact topic,
 * that would override the task's options. */
static int plan_exact_row(plan *p, const char *topic, unsigned declared, msg_err *err) {
  const msg_topic_policy exact = stored_policy(p, topic);
  unsigned lifted = 0;
  for (int i = 0; i < MSG_POLICY_COLUMNS; i++)
    if (declared >> i & 1 && msg_topic_policy_value(&exact, i).type == MSG_NULL)
      lifted |= 1U << i;
  return plan_columns(p, topic, &msg_topic_policy_none, lifted, err);
}

static int plan_retries(plan *p, const char *topic, const msg_topic_policy *retries, msg_err *err) {
  char *name = msg_policies_own_row(topic);
  const int rc = name ? plan_columns(p, name, retries, MSG_TASK_RETRIES, err) : msg_err_nomem(err);
  msg_free(name);
  return rc == MSG_OK ? plan_exact_row(p, topic, retries->given, err) : rc;
}

static int plan_history(plan *p, const char *topic, msg_err *err) {
  if (msg_policies_decide_keep(p->set, topic))
    return MSG_OK;
  const msg_topic_policy history = {.keep_ms = MSG_TASK_KEEP_MS, .given = MSG_POLICY_KEEP};
  char *name = msg_policies_history_row(topic);
  const int rc = name ? plan_columns(p, name, &history, MSG_POLICY_KEEP, err) : msg_err_nomem(err);
  msg_free(name);
  return rc;
}

static int check_room(const plan *p, msg_err *err) {
  if (p->added == 0 || p->names.n + p->added - p->removed <= MSG_POLICIES_MAX)
    return MSG_OK;
  const msg_change *last = &p->changes[p->n - 1];
  while (last->previous)
    last--;
  return msg_err_set(err, MSG_INVALID,
                     "policy '%s': a queue has at most %d policies: cover similar topics with a "
                     "pattern",
                     msg_show(last->name).s, MSG_POLICIES_MAX);
}

static void clear_plan(plan *p) {
  for (size_t i = 0; i < p->n; i++) {
    msg_free((char *)p->changes[i].name);
    msg_free((char *)p->changes[i].body);
  }
  msg_free(p->changes);
  msg_policies_release(p->set);
  msg_texts_clear(&p->names);
  msg_texts_clear(&p->bodies);
}

static int read_and_change(msg_session *session, void *arg, msg_err *err) {
  const declaration *d = arg;
  plan p = {0};
  (void)session;
  int rc =
      msg_records_list(d->call, &(msg_record_range){.kind = MSG_POLICY_KIND}, add_stored, &p, err);
  msg_policies_sort(p.set);
  for (size_t i = 0; rc == MSG_OK && i < d->topics->n; i++)
    rc = d->retries ? plan_retries(&p, d->topics->at[i], &d->retries[i], err)
                    : plan_history(&p, d->topics->at[i], err);
  if (rc == MSG_OK && p.n > 0 && (rc = check_room(&p, err)) == MSG_OK)
    rc = msg_node_write(d->node, d->call, &(msg_unit){.changes = p.changes, .change_count = p.n},
                        err);
  *d->changed = p.n;
  clear_plan(&p);
  return rc;
}

static int declare(declaration d, msg_err *err) {
  const int rc =
      d.call->channel ? msg_channel_deliver_changes(d.call->channel, d.call, err) : MSG_OK;
  return rc == MSG_OK ? msg_session_run(d.call->session, read_and_change, &d, err) : rc;
}

int msg_tasks_set_retries(msg_node *node, const msg_call *call, const msg_texts *topics,
                          const msg_topic_policy *retries, size_t *changed, msg_err *err) {
  unsigned declared = 0;
  for (size_t i = 0; i < topics->n; i++)
    declared |= retries[i].given;
  *changed = 0;
  const int rc = declare((declaration){node, call, topics, retries, changed}, err);
  /* A user who may not read the policies learns that from the claim, which names the right. */
  return rc == MSG_AUTH && !declared && *changed == 0 ? MSG_OK : rc;
}

int msg_tasks_keep_history(msg_node *node, const msg_call *call, const msg_texts *topics,
                           size_t *changed, msg_err *err) {
  return declare((declaration){node, call, topics, NULL, changed}, err);
}
