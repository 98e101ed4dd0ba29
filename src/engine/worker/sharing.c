#include "engine/worker/sharing.h"

#include "base/mem.h"
#include "engine/worker/claim_table.h"

static bool admits_text(const char *wanted, const char *text) {
  return !wanted || (text && strcmp(wanted, text) == 0);
}

bool msg_job_scope_admits(msg_job_scope scope, const msg_message *job) {
  return (!scope.id || msg_oid_cmp(scope.id, &job->id) == 0) &&
         admits_text(scope.topic, job->topic) && admits_text(scope.key, job->key);
}

/* On a server, nothing keeps the call from overtaking another connection's acknowledgement. So the
 * call acknowledges that job too, and the other's next try learns here that it is done. */
static bool may_overtake(const claim *c, const msg_call *call) {
  return c->has_finished && call->channel && !msg_call_has_buffered_settlement(call, &c->key.id);
}

/* A job that counts as released is included until the store has that release. */
static bool is_shared(const claim *c, const msg_call *call) {
  return c->state == MSG_CLAIM_HELD && !c->uncommitted && (!c->settling || may_overtake(c, call)) &&
         (c->has_finished || (c->is_ahead && !c->has_started));
}

/* Returns the next shared claim on the node's queue, or the first if `c` is NULL. */
static claim *next_shared_locked(const msg_node *node, const msg_call *call, const claim *c) {
  const msg_renewal *renewal = c ? c->owner->next : msg_renewals_locked();
  for (claim *next = c ? c->next : NULL;; renewal = renewal->next) {
    while (next && !is_shared(next, call))
      next = next->next;
    if (next || !renewal)
      return next;
    /* A forked child leaves its parent's claims alone. */
    if (shares_queue(renewal->node, node) && msg_node_check(renewal->node, NULL) == MSG_OK)
      next = renewal->claims;
  }
}

bool msg_sharing_affects(const msg_node *node, const msg_call *call, msg_job_scope scope) {
  const uint64_t topic = msg_claim_text_hash(scope.topic), key = msg_claim_text_hash(scope.key);
  msg_global_lock();
  const claim *c = next_shared_locked(node, call, NULL);
  while (c && ((scope.id && msg_oid_cmp(scope.id, &c->key.id) != 0) ||
               (scope.topic && topic != c->topic_hash) || (scope.key && key != c->key_hash)))
    c = next_shared_locked(node, call, c);
  msg_global_unlock();
  return c != NULL;
}

/* The finished jobs come first in these arrays. Only they have results. */
typedef struct settlement {
  msg_claim_key *keys;
  msg_value *results;
  msg_settle_item *items;
  size_t finished, n;
} settlement;

/* Waits for the thread's acknowledgements, as msg_renewal_take_over does, and counts the claims. */
static size_t count_shared_locked(const msg_node *node, const msg_call *call) {
  size_t n = 0;
  for (const claim *c = NULL; (c = next_shared_locked(node, call, c));) {
    n++;
    if (c->ack != ACK_WRITING)
      continue;
    msg_global_unlock();
    msg_clock_sleep_ms(1);
    msg_global_lock();
    c = NULL;
    n = 0;
  }
  return n;
}

/* The worker and the thread may settle the same jobs meanwhile, and only one of us succeeds. */
static int collect_locked(const msg_node *node, const msg_call *call, settlement *s) {
  const int64_t now_ms = msg_clock_mono_ms();
  s->n = count_shared_locked(node, call);
  s->keys = msg_zalloc(s->n * sizeof *s->keys);
  s->results = msg_zalloc(s->n * sizeof *s->results);
  s->items = msg_zalloc(s->n * sizeof *s->items);
  if (!s->keys || !s->results || !s->items)
    return MSG_NOMEM;
  size_t first_ahead = s->n;
  for (claim *c = NULL; (c = next_shared_locked(node, call, c));) {
    const size_t i = c->has_finished ? s->finished++ : --first_ahead;
    s->keys[i] = c->key;
    s->items[i] = (msg_settle_item){.id = c->key.id, .token = s->keys[i].token};
    if (c->has_finished) {
      c->is_ack_in_doubt = true;
      s->items[i].result = &s->results[i];
      if (msg_value_copy(&s->results[i], &c->result) != MSG_OK)
        return MSG_NOMEM;
    } else {
      c->owner->has_withdrawn = true;
      release_locked(c, now_ms + c->wait_ms); /* The thread repeats a release that is undone. */
      msg_claim_schedule_locked(c, now_ms);
    }
  }
  return MSG_OK;
}

int msg_sharing_end(msg_node *node, msg_call *call, msg_claim_key **keys, size_t *n, msg_err *err) {
  const msg_settle ack = {.verb = MSG_SETTLE_ACK, .is_worker = true};
  const msg_settle release = {.verb = MSG_SETTLE_RELEASE, .refund = true};
  settlement s = {};
  msg_global_lock();
  int rc = collect_locked(node, call, &s) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  msg_global_unlock();
  if (rc == MSG_OK && (rc = msg_node_settle(node, call, &ack, s.items, s.finished, err)) == MSG_OK)
    rc = msg_node_settle(node, call, &release, s.items + s.finished, s.n - s.finished, err);
  msg_global_lock();
  for (size_t i = 0; rc != MSG_OK && msg_session_is_local(call->session) && i < s.finished; i++) {
    claim *c = msg_claim_find_locked(&s.keys[i].id, s.keys[i].token, NULL);
    if (c) /* A local write that fails leaves no doubt. */
      c->is_ack_in_doubt = false;
  }
  msg_global_unlock();
  *keys = s.keys;
  *n = 0;
  for (size_t i = 0; rc == MSG_OK && i < s.n; i++)
    if (s.items[i].done)
      s.keys[(*n)++] = s.keys[i];
  for (size_t i = 0; i < s.finished; i++)
    msg_value_clear(&s.results[i]);
  msg_free(s.results);
  msg_free(s.items);
  return rc;
}
