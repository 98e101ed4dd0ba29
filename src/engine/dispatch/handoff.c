#include "engine/dispatch/handoff.h"

#include <string.h>

#include "base/mem.h"
#include "base/sort.h"
#include "engine/dispatch/dispatcher.h"

unsigned msg_handoff_epoch(void) {
  return msg_dispatch_changes;
}

/* One claim or await. */
typedef struct consumer {
  msg_use *use;
  const msg_claim *claim; /* NULL for an await. */
  const msg_pattern *pattern;
  size_t max;
  unsigned epoch;
  msg_policies *policies;
  msg_matches *matches;
  msg_str name; /* The node's id as a JSON string. */
  int64_t now_ms;
  msg_oid token;
} consumer;

static bool listens_to(msg_node *node, const char *topic) {
  bool listens = false;
  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < node->listen_count && !listens; i++)
    listens = msg_pattern_match(node->listens[i].pattern, topic);
  msg_mutex_unlock(node->mtx);
  return listens;
}

/* Each name in processed_by follows a line break, which no JSON string can contain. */
static bool has_seen(const consumer *c, const msg_message *m) {
  for (const char *at = m->processed_by; at && (at = strchr(at, '\n'));)
    if (strncmp(++at, c->name.s, c->name.n) == 0)
      return true;
  return false;
}

static bool is_for(const consumer *c, const msg_message *m) {
  msg_node *node = c->use->node;
  if (m->exclusive != (c->claim != NULL) || m->state != MSG_STATE_READY ||
      m->deliver_at_ms > c->now_ms || m->delete_at_ms <= c->now_ms || has_seen(c, m) ||
      (c->pattern && !msg_pattern_match(c->pattern, m->topic)))
    return false;
  if (m->recipient_count > 0)
    return msg_message_has_recipient(m, node->id);
  return m->exclusive ||
         (strcmp(m->sender, node->id) != 0 && (c->pattern || listens_to(node, m->topic)));
}

static int by_delivery_order(const void *a, const void *b) {
  const msg_deferred *x = *(msg_deferred *const *)a, *y = *(msg_deferred *const *)b;
  msg_rank rank_x = msg_message_rank(&x->message), rank_y = msg_message_rank(&y->message);
  rank_x.seq = x->serial;
  rank_y.seq = y->serial;
  return msg_rank_cmp(&rank_x, &rank_y);
}

/* The store must deliver what it may already have, and what is subject to rules that it applies. */
static bool needs_store(const msg_dispatcher *d, const consumer *c, const msg_deferred *e) {
  return e->serial <= d->sealed ||
         msg_policies_source(c->policies, e->message.topic, MSG_POLICY_RULES) ||
         (c->claim ? msg_policies_keep_ms(c->policies, e->message.topic) > 0
                   : e->message.delete_after_processing);
}

/* Records the claim in the entry and appends a copy. Without memory it changes nothing. */
static bool lease_locked(msg_dispatcher *d, const consumer *c, msg_deferred *e, msg_list *out) {
  msg_message m = e->message;
  m.owner = msg_strdup(c->use->node->id);
  m.state = MSG_STATE_CLAIMED;
  m.attempts = 1;
  m.since_ms = c->now_ms;
  m.until_ms = msg_clock_add(c->now_ms, c->claim->lease_ms);
  msg_oid_hex(&c->token, m.token);
  if (!m.owner || msg_message_copy(&out->at[out->n], &m) != MSG_OK) {
    msg_free(m.owner);
    return false;
  }
  out->n++;
  e->message = m;
  e->message.owner_max_attempts = (int32_t)c->use->policy->settings.max_attempts;
  d->claimed++;
  /* Only the store redelivers, so the job has to be there when its lease ends. */
  int64_t end_ms = msg_clock_add(msg_clock_mono_ms(), c->claim->lease_ms);
  if (end_ms < e->due_ms || d->tally.n == 0)
    msg_cond_broadcast(d->work);
  if (end_ms < e->due_ms)
    e->due_ms = end_ms;
  msg_tally_add_waits(&d->tally, out, out->n - 1);
  return true;
}

/* Records the receipt in the entry and appends a copy. Without memory it changes nothing. */
static bool mark_seen_locked(const consumer *c, msg_deferred *e, msg_list *out) {
  msg_message m = e->message;
  msg_str names = MSG_STR_INIT;
  msg_str_appendf(&names, "[\n%s%s%s", c->name.s, m.processed_by ? "," : "]",
                  m.processed_by ? m.processed_by + 1 : "");
  m.processed_by = NULL;
  if (names.nomem || msg_message_copy(&out->at[out->n], &m) != MSG_OK) {
    msg_str_clear(&names);
    return false;
  }
  out->n++;
  msg_free(e->message.processed_by);
  e->message.processed_by = msg_str_take(&names);
  return true;
}

/* What cannot be handed over, also for lack of memory, arrives through the store. Nothing may
 * overtake it. */
static int take_locked(msg_dispatcher *d, consumer *c, msg_list *out) {
  msg_deferred *found[MSG_DISPATCH_WINDOW];
  size_t n = 0, examined = 0;
  c->now_ms = msg_clock_now_ms();
  for (msg_deferred *e = d->first; e && examined++ < MSG_DISPATCH_WINDOW; e = e->next)
    if (is_for(c, &e->message))
      found[n++] = e;
  msg_sort(found, n, sizeof(msg_deferred *), by_delivery_order);
  if (n == 0 || needs_store(d, c, found[0]))
    return MSG_OK;
  if (c->epoch != msg_dispatch_changes)
    return MSG_LOCKED;
  n = n < c->max ? n : c->max;
  const bool is_worker = c->use->slots > 0;
  msg_claim_batch batch = is_worker ? msg_use_claim_batch(c->use, NULL, out) : (msg_claim_batch){};
  bool ok = msg_list_reserve(out, n) == MSG_OK;
  for (size_t i = 0; ok && i < n && !needs_store(d, c, found[i]); i++) {
    if (is_worker && !msg_claim_batch_add_job(&batch, &found[i]->message))
      break;
    ok = c->claim ? lease_locked(d, c, found[i], out) : mark_seen_locked(c, found[i], out);
    if (ok && is_worker)
      msg_claim_batch_mark(&batch, &out->at[out->n - 1]);
  }
  return MSG_OK;
}

static int take(consumer *c, const msg_call *call, msg_list *out, msg_err *err) {
  msg_node *node = c->use->node;
  msg_dispatcher *d = call->autocommit ? msg_dispatcher_find(node) : NULL;
  if (!d)
    return MSG_OK;
  int rc = c->claim ? msg_policies_for_claim(node, call, &c->policies, err)
                    : msg_policies_acquire(node, call, &c->policies, err);
  if (c->claim) {
    c->token = msg_oid_new();
  } else if (rc == MSG_OK) {
    rc = msg_matches_acquire(c->use, msg_call_looks(call), &c->matches, err);
    msg_str_append_json(&c->name, node->id);
  }
  /* Conditions on the payload are too slow to be evaluated under the mutex. */
  if (rc == MSG_OK && !c->name.nomem && !c->matches && !(c->claim && c->claim->selector.test)) {
    msg_mutex_lock(d->mtx);
    rc = take_locked(d, c, out);
    msg_mutex_unlock(d->mtx);
  }
  msg_str_clear(&c->name);
  msg_matches_unref(c->matches);
  msg_policies_release(c->policies);
  msg_dispatcher_release(d);
  return rc;
}

int msg_handoff_claim(msg_use *u, const msg_call *call, const msg_claim *query, unsigned epoch,
                      msg_list *out, msg_err *err) {
  consumer c = {
      .use = u, .claim = query, .pattern = query->pattern, .max = query->count, .epoch = epoch};
  return take(&c, call, out, err);
}

int msg_handoff_await(msg_use *u, const msg_call *call, const msg_pattern *pattern, size_t max,
                      unsigned epoch, msg_list *out, msg_err *err) {
  consumer c = {.use = u, .pattern = pattern, .max = max, .epoch = epoch};
  return take(&c, call, out, err);
}

static const msg_deferred *find_locked(const msg_dispatcher *d, const msg_oid *id) {
  const msg_deferred *e = d->first;
  while (e && msg_oid_cmp(&e->message.id, id) != 0)
    e = e->next;
  return e;
}

int msg_handoff_find(const msg_node *node, const msg_oid *id,
                     int (*fn)(void *arg, const msg_message *m), void *arg) {
  msg_dispatcher *d = msg_dispatcher_find(node);
  if (!d)
    return MSG_OK;
  msg_mutex_lock(d->mtx);
  const msg_deferred *e = find_locked(d, id);
  int rc = e ? fn(arg, &e->message) : MSG_OK;
  msg_mutex_unlock(d->mtx);
  msg_dispatcher_release(d);
  return rc;
}

int msg_handoff_store(const msg_node *node, const msg_call *call, const msg_oid *id, msg_err *err) {
  msg_dispatcher *d = msg_dispatcher_find(node);
  if (!d)
    return MSG_OK;
  msg_mutex_lock(d->mtx);
  const msg_deferred *e = find_locked(d, id);
  int64_t serial = e ? e->serial : 0;
  msg_mutex_unlock(d->mtx);
  int rc = msg_writer_sync(d, call, serial, err);
  msg_dispatcher_release(d);
  return rc;
}

/* --- settling ------------------------------------------------------------------------------ */

static msg_deferred *find_claimed_locked(const msg_dispatcher *d, const msg_oid *id) {
  size_t left = d->claimed;
  for (msg_deferred *e = d->first; e && left > 0; e = e->next) {
    if (e->message.state != MSG_STATE_CLAIMED)
      continue;
    if (msg_oid_cmp(&e->message.id, id) == 0)
      return e;
    left--;
  }
  return NULL;
}

static bool holds_lease(const msg_message *m, const char *node, const char *token) {
  return strcmp(m->owner, node) == 0 && (!token || strcmp(m->token, token) == 0) &&
         m->until_ms > msg_clock_now_ms();
}

static void elide_locked(msg_dispatcher *d, const msg_producer *worker, msg_settle_item *items,
                         size_t n) {
  if (d->tally.n == 0)
    msg_cond_broadcast(d->work);
  for (size_t i = 0; i < n; i++) {
    msg_deferred *e = find_claimed_locked(d, &items[i].id);
    items[i].done = e != NULL; /* An id may be listed twice. */
    if (!e)
      continue;
    if (e->producer)
      msg_node_count(e->producer->node, MSG_STAT_WRITES_ELIDED, 1);
    if (e->producer && worker && worker != e->producer)
      e->producer->passed_on = true;
    msg_tally_add(&d->tally, e->message.topic, MSG_FIGURE_SENT, 1);
    msg_tally_add(&d->tally, e->message.topic, MSG_FIGURE_ACKED, 1);
    msg_writer_remove_locked(d, e);
  }
  msg_cond_broadcast(d->progress);
}

int msg_handoff_settle(msg_use *u, const msg_call *call, msg_settle_item *items, size_t n,
                       bool *elided, msg_err *err) {
  msg_dispatcher *d = msg_dispatcher_find(u->node);
  if (!d)
    return MSG_OK;
  int64_t newest = 0;
  bool elides = elided != NULL;
  msg_mutex_lock(d->mtx);
  for (size_t i = 0; i < n; i++) {
    const msg_deferred *e = find_claimed_locked(d, &items[i].id);
    if (e && e->serial > newest)
      newest = e->serial;
    /* A flush that waits for the job also relies on what its worker has sent meanwhile. */
    elides = elides && e && e->serial > d->sealed && (e->serial > d->urgent || !call->producer) &&
             holds_lease(&e->message, u->node->id, items[i].token);
  }
  if (elides) {
    elide_locked(d, call->producer, items, n);
    *elided = true;
  }
  msg_mutex_unlock(d->mtx);
  int rc = elides ? MSG_OK : msg_writer_sync(d, call, newest, err);
  msg_dispatcher_release(d);
  /* What a worker has sent must be stored before its job is gone from the store. */
  return rc == MSG_OK && !elides ? msg_producer_sync(call, err) : rc;
}
