#include "engine/flow/admission.h"

#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "engine/flow/level.h"
#include "engine/node/node_int.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "model/rpc.h"

enum {
  DEFAULT_WAIT_MS = 5000,
  POLL_MAX_MS = 32,
  ESTIMATES_MAX = 1024,
  COUNTS_PER_HIGH_WATER = 10,
  /* Counting takes time in proportion to the depth, so a count stays valid in proportion too. */
  ESTIMATE_MIN_MS = 1000,
  ESTIMATE_MS_PER_1000 = 500,
  REFUSAL_MS_PER_1000 = 20,
  /* A deep topic that stays just below its limit would otherwise be counted for every send. */
  MIN_SENDS_PER_1000 = 10,
};

typedef struct msg_estimate {
  uint64_t key; /* A hash of the topic and its policy. */
  msg_level level;
  int64_t unstored; /* The messages that were on their way to the store at the count. */
  int64_t admitted; /* The messages that this node has admitted since. */
  int64_t counted_ms;
  bool refused;
} estimate;

/* Answers are exempt, because a responder that cannot answer cannot drain its topic either. */
static msg_topic_policy limit_of(const msg_admission *a, const msg_message *m) {
  bool is_exempt = !msg_oid_is_zero(&m->in_answer_to) || m->state == MSG_STATE_DEAD;
  return msg_policies_merge(a->policies, m->topic, is_exempt ? 0 : MSG_POLICY_FLOW);
}

static int64_t depth_of(const estimate *e) {
  return e->level.usage.depth + e->unstored + e->admitted;
}

static bool has_room(const msg_topic_policy *p, const estimate *e) {
  int64_t most = e->level.full && p->low_water >= 0 ? p->low_water : p->high_water - 1;
  if (p->on_full == MSG_ON_FULL_DROP_OLDEST || depth_of(e) <= most)
    return true;
  const msg_usage *usage = &e->level.usage;
  int64_t share = msg_level_fair_share(p, usage->senders + (usage->own == 0));
  /* Every new sender brings a new share, so fairness needs a ceiling of its own. */
  return p->fair && usage->own + e->unstored + e->admitted < share &&
         depth_of(e) < 2 * p->high_water;
}

/* --- reusing counts ------------------------------------------------------------------------ */

static estimate *find_locked(const msg_estimates *all, uint64_t key) {
  for (size_t i = 0; i < all->n; i++)
    if (all->at[i].key == key)
      return &all->at[i];
  return NULL;
}

/* Decides by the last count, if that is still valid. An estimate alone never refuses a message. */
static bool reuse_count(const msg_limited_topic *t, estimate *out) {
  bool valid = false;
  msg_mutex_lock(t->node->mtx);
  estimate *e = find_locked(&t->node->estimates, out->key);
  if (e) {
    int64_t age_ms = msg_clock_mono_ms() - e->counted_ms, thousands = e->level.usage.depth / 1000;
    if (e->refused)
      valid = !e->unstored && age_ms < thousands * REFUSAL_MS_PER_1000;
    else
      valid = age_ms < ESTIMATE_MIN_MS + thousands * ESTIMATE_MS_PER_1000 &&
              e->admitted < t->policy->high_water / COUNTS_PER_HIGH_WATER &&
              (has_room(t->policy, e) || e->admitted < thousands * MIN_SENDS_PER_1000);
  }
  if (valid) {
    e->admitted += !e->refused;
    *out = *e;
  }
  msg_mutex_unlock(t->node->mtx);
  return valid;
}

static void remember_count(msg_node *node, const estimate *e) {
  msg_estimates *all = &node->estimates;
  msg_mutex_lock(node->mtx);
  estimate *slot = find_locked(all, e->key);
  if (!slot && all->n == ESTIMATES_MAX)
    slot = &all->at[e->key % ESTIMATES_MAX];
  if (!slot && msg_grow(&all->at, &all->cap, all->n + 1, sizeof *all->at) == MSG_OK)
    slot = &all->at[all->n++];
  if (slot)
    *slot = *e;
  msg_mutex_unlock(node->mtx);
}

/* --- deciding ------------------------------------------------------------------------------ */

/* Counts the topic's messages that precede message `index` in its batch and its transaction. */
static int64_t count_unstored(const msg_admission *a, size_t index) {
  const char *topic = a->puts[index].message->topic;
  int64_t n = 0;
  for (size_t i = 0; i < index; i++)
    n += strcmp(a->puts[i].message->topic, topic) == 0;
  const msg_channel *channel = a->call->channel;
  for (size_t i = 0; channel && a->call->buffered && i < channel->txn->buffer.n; i++) {
    const msg_write *w = channel->txn->buffer.at[i];
    const char *other = w->record.message.topic;
    if (w->store != channel->store || w->is_obsolete || !other || strcmp(other, topic) != 0)
      continue;
    if (w->record.kind == MSG_RECORD_SEND)
      n += msg_oid_is_zero(&w->duplicate_of);
    else if (msg_record_ends_job(&w->record) ||
             (w->record.edit.removes && w->scanned->state != MSG_STATE_DEAD))
      n--;
  }
  return n;
}

/* A capped topic refuses a message only if claimed messages alone fill it. */
static int refuse_if_all_claimed(const msg_limited_topic *t, estimate *e, msg_err *err) {
  int rc = MSG_OK;
  size_t droppable = 0;
  int64_t claimed = 0;
  if (msg_session_is_local(t->session) && e->level.usage.depth == t->policy->high_water) {
    msg_oid id; /* In this usual case, finding one message is cheaper than counting the claims. */
    droppable = 1;
    rc = MSG_STORE(t, t->session, flow.oldest, t->topic, NULL, &id, &droppable, err);
  }
  if (rc == MSG_OK && droppable == 0)
    rc = MSG_STORE(t, t->session, flow.claimed, &t->topic, 1, &claimed, err);
  e->refused = claimed + (e->unstored < 0 ? e->unstored : 0) >= t->policy->high_water;
  return rc;
}

static int admit(msg_admission *a, msg_session *session, size_t index, msg_err *err) {
  const msg_message *m = a->puts[index].message;
  const msg_topic_policy policy = limit_of(a, m), *p = &policy;
  if (p->high_water < 0)
    return MSG_OK;
  msg_limited_topic t = {a->node, session, m->topic, m->sender, p, false, 0};
  bool drops = p->on_full == MSG_ON_FULL_DROP_OLDEST, exact = msg_session_is_local(session);
  estimate e = {.key = msg_hash_bytes(msg_hash_text(MSG_HASH_INIT, m->topic), p, sizeof *p)};
  bool counts = exact || !reuse_count(&t, &e);
  if (counts) {
    int rc = msg_barrier_wait(a->call->channel, a->call,
                              (msg_operation){.kind = MSG_OPERATION_QUERY}, err);
    if (rc == MSG_OK)
      rc = msg_level_read(&t, &e.level, err);
    e.unstored = count_unstored(a, index);
    e.refused = !has_room(p, &e);
    if (rc == MSG_OK && drops && e.level.full)
      rc = refuse_if_all_claimed(&t, &e, err);
    if (rc != MSG_OK)
      return rc;
    e.admitted = !e.refused;
    e.counted_ms = msg_clock_mono_ms();
    if (!exact)
      remember_count(t.node, &e);
  }
  if (e.refused) {
    a->full_topic = m->topic;
    a->unstored = e.unstored;
    return MSG_OK;
  }
  /* A topic stays above its limit only if nothing could be dropped, and a member does not change
   * that. Searching again for each one would make the sending of a large set quadratic. */
  bool futile = exact && m->part_of && e.level.usage.depth > p->high_water;
  bool fills = drops ? counts && !futile && depth_of(&e) > p->high_water
                     : p->low_water >= 0 && !e.level.full && depth_of(&e) == p->high_water;
  /* Nothing may be dropped for a buffered message before its transaction has committed. */
  msg_texts *filled = a->call->buffered ? &a->call->channel->filled : &a->filled;
  return !fills || msg_texts_note(filled, m->topic) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

int msg_admission_begin(msg_admission *a, msg_err *err) {
  int rc = a->n > 0 ? msg_policies_acquire(a->node, a->call, &a->policies, err) : MSG_OK;
  for (size_t i = 0; a->policies && !a->limited && i < a->n; i++)
    a->limited =
        limit_of(a, a->puts[i].message).high_water > 0 && !msg_policies_offline(a->node, a->call);
  return rc;
}

int msg_admission_decide(msg_admission *a, msg_session *session, msg_err *err) {
  int rc = MSG_OK;
  a->full_topic = NULL;
  for (size_t i = 0; rc == MSG_OK && a->limited && !a->full_topic && i < a->n; i++)
    rc = admit(a, session, i, err);
  return rc == MSG_UNAVAILABLE && a->call->buffered ? MSG_OK : rc;
}

void msg_admission_end(msg_admission *a) {
  msg_texts_clear(&a->filled);
  msg_policies_release(a->policies);
}

/* --- waiting and enforcing ----------------------------------------------------------------- */

/* Consumers of a remote store may also write to the host's files, if only to their outbox. */
static bool blocks_consumers(const msg_call *call, msg_session *session) {
  if (!call->buffered)
    return msg_session_is_local(session) && session->ops->transaction.blocks_writers(session);
  return msg_channel_holds_write_lock(call->channel);
}

int msg_admission_wait(const msg_admission *a, msg_session *session, int64_t waited_ms,
                       msg_err *err) {
  const msg_topic_policy policy = msg_policies_merge(a->policies, a->full_topic, MSG_POLICY_FLOW);
  const msg_topic_policy *p = &policy;
  int64_t left_ms = (p->wait_ms >= 0 ? p->wait_ms : DEFAULT_WAIT_MS) - waited_ms;
  const char *advice = NULL;
  if (p->on_full == MSG_ON_FULL_REJECT)
    advice = "send again when it has drained, or change msg_policies";
  else if (p->on_full == MSG_ON_FULL_DROP_OLDEST)
    advice = "its messages are claimed and cannot be dropped, so send again later";
  else if (a->unstored >= p->high_water)
    advice = "this transaction alone fills it, so send fewer messages at a time";
  else if (a->call->running)
    advice = "a handler cannot wait for room, so check the topic's consumers";
  else if (blocks_consumers(a->call, session))
    advice = "waiting in this transaction or statement would block the consumers, so end it and "
             "send again; SELECT msg_enqueue(...) and msg_send(...) can wait";
  else if (msg_rpc_is_call(a->puts->message) && a->call->buffered)
    advice = "waiting would delay the other calls of this transaction, so call again later";
  else if (left_ms <= 0)
    advice = "it did not drain within wait_ms, so check its consumers";
  else if (msg_rpc_is_call(a->puts->message) && waited_ms >= a->puts->message->ttl_ms)
    advice = "it did not drain within the call's timeout, so check its responders";
  if (advice) {
    bool would_wait = p->on_full == MSG_ON_FULL_WAIT && a->unstored < p->high_water;
    if (a->call->running)
      a->call->running->needs_room = would_wait;
    msg_err_set(err, MSG_FULL, "topic '%s' has reached its high_water of %lld%s: %s%s",
                msg_show(a->full_topic).s, (long long)p->high_water,
                p->fair ? ", and this sender its share" : "", advice,
                would_wait ? " [WOULD_WAIT]" : "");
    if (err)
      err->retry = true;
    return MSG_FULL;
  }
  int64_t pause_ms = waited_ms < POLL_MAX_MS ? waited_ms + 1 : POLL_MAX_MS;
  msg_clock_sleep_ms((int)(pause_ms < left_ms ? pause_ms : left_ms));
  if (a->node->shut)
    return msg_err_set(err, MSG_SHUTDOWN, "send to '%s': the node was closed",
                       msg_show(a->full_topic).s);
  if (msg_call_interrupted(a->call))
    return msg_err_set(err, MSG_INTERRUPTED, "send to '%s': interrupted",
                       msg_show(a->full_topic).s);
  return MSG_OK;
}

int msg_admission_enforce(msg_node *node, msg_session *session, const msg_texts *topics,
                          msg_err *err) {
  if (topics->n == 0)
    return MSG_OK;
  msg_policies *policies = NULL;
  int rc = msg_policies_acquire(node, &(msg_call){.session = session}, &policies, err);
  for (size_t i = 0; rc == MSG_OK && i < topics->n; i++) {
    const msg_topic_policy policy = msg_policies_merge(policies, topics->at[i], MSG_POLICY_FLOW);
    msg_limited_topic t = {node,
                           session,
                           topics->at[i],
                           node->id,
                           &policy,
                           false,
                           msg_policies_keep_ms(policies, topics->at[i])};
    if (t.policy->high_water > 0)
      rc = msg_level_enforce(&t, err);
  }
  msg_policies_release(policies);
  return rc;
}
