#include "engine/write/retry.h"

#include "engine/dispatch/handoff.h"
#include "engine/write/route.h"

int64_t msg_retry_delay(const msg_topic_policy *policy, int32_t attempts, uint64_t random) {
  int64_t delay = policy->backoff_ms, cap = policy->backoff_max_ms;
  if (delay == MSG_POLICY_UNSET)
    delay = MSG_BACKOFF_DEFAULT_MS;
  if (cap == MSG_POLICY_UNSET)
    cap = delay > MSG_BACKOFF_MAX_DEFAULT_MS ? delay : MSG_BACKOFF_MAX_DEFAULT_MS;
  for (int32_t i = 1; i < attempts && delay > 0 && delay < cap; i++)
    delay *= 2;
  if (delay > cap)
    delay = cap;
  return delay - (int64_t)(random % (uint64_t)(delay / 2 + 1));
}

/* Returns 0 if no policy limits attempts. */
static int64_t highest_limit(const msg_policies *set) {
  int64_t highest = 0;
  for (size_t i = 0; set && i < set->n; i++)
    if (set->rows[i].policy.max_attempts > highest)
      highest = set->rows[i].policy.max_attempts;
  return highest;
}

int msg_retry_release(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                      size_t n, msg_err *err) {
  msg_policies *set = NULL;
  /* Buffered jobs are stored first, because the reads below take the lock that the writer needs. */
  int rc = msg_handoff_settle(u, call, items, n, NULL, err);
  if (rc == MSG_OK)
    rc = msg_policies_acquire(u->node, call, &set, err);
  /* A claim that is undone was within its limit, so its job need not be read for its topic. */
  const bool is_undone = msg_settle_undoes_claim(how) && !how->backoff;
  bool by_topic = !is_undone && (how->backoff || highest_limit(set) > 0);
  if (rc == MSG_OK && by_topic)
    rc = msg_session_lock(call->session, err);

  /* Consecutive items with the same limit and delay share one store call. */
  msg_settle run = *how;
  if (is_undone)
    run.max_attempts = INT32_MAX;
  size_t first = 0;
  for (size_t i = 0; rc == MSG_OK && by_topic && i < n; i++) {
    msg_message stored = MSG_MESSAGE_INIT;
    const msg_message *job = items[i].claim ? items[i].claim : &stored;
    if (!items[i].claim &&
        (rc = msg_use_get_header(u, call->session, &items[i].id, &stored, err)) != MSG_OK) {
      rc = rc == MSG_NOTFOUND ? MSG_OK : rc;
      continue;
    }
    msg_settle next = *how;
    next.max_attempts = msg_policies_max_attempts(set, job->topic, 0);
    if (how->backoff) {
      msg_oid unique = msg_oid_new();
      const msg_topic_policy policy = msg_policies_merge(set, job->topic, MSG_POLICY_BACKOFF);
      next.delay_ms = msg_retry_delay(&policy, job->attempts, msg_oid_hash(&unique));
      if (next.delay_ms == 0)
        next.delay_ms = MSG_DELAY_REQUEUE;
    }
    msg_message_clear(&stored);
    if (i > first && (next.max_attempts != run.max_attempts || next.delay_ms != run.delay_ms)) {
      rc = msg_route_settle(u, call, &run, items + first, i - first, err);
      first = i;
    }
    run = next;
  }
  msg_policies_release(set);
  return rc == MSG_OK ? msg_route_settle(u, call, &run, items + first, n - first, err) : rc;
}

struct limiting {
  msg_use *use;
  const msg_policies *set;
  msg_session *session;
  size_t from;
};

/* Dead-letters a job that was claimed beyond its topic's limit. If that fails, the job's lease ends
 * and the next claim tries again. */
static bool keep_within_limit(void *arg, size_t i, const msg_message *job) {
  const struct limiting *l = arg;
  int64_t limit =
      msg_policies_max_attempts(l->set, job->topic, l->use->actor.settings->max_attempts);
  if (i < l->from || job->max_attempts || job->attempts <= limit)
    return true;
  msg_settle how = {.verb = MSG_SETTLE_RELEASE, .refund = true, .max_attempts = limit};
  if (job->was_lost)
    how.reason = MSG_RUN_LAST_LOST MSG_RUN_LEASE_ENDED " or " MSG_RUN_WORKER_DIED;
  msg_settle_item item = {.id = job->id, .token = job->token};
  msg_err ignored = MSG_ERR_INIT;
  struct msg_unit_settle settle = {.how = how, .items = &item, .n = 1};
  l->use->actor.policies = l->set;
  msg_route_store(l->use, l->session, &(msg_unit){.settles = &settle, .settle_count = 1}, &ignored);
  l->use->actor.policies = NULL;
  return false;
}

static int claim_within_limits(msg_use *u, const msg_policies *set, msg_session *session,
                               const msg_claim *query, msg_list *out, msg_err *err) {
  int64_t highest = highest_limit(set);
  if (highest == 0)
    return MSG_STORE(u, session, claim, &u->actor, query, out, err);

  /* A claim has one limit. For a pattern it is the highest that any of its topics can have. */
  msg_settings settings = *u->actor.settings;
  msg_actor actor = u->actor;
  actor.settings = &settings;
  if (msg_pattern_kind_of(query->pattern) == MSG_PATTERN_EXACT)
    settings.max_attempts =
        msg_policies_max_attempts(set, msg_pattern_text(query->pattern), settings.max_attempts);
  else if (highest > settings.max_attempts)
    settings.max_attempts = highest;

  struct limiting l = {u, set, session, out->n};
  do {
    int rc = MSG_STORE(u, session, claim, &actor, query, out, err);
    if (rc != MSG_OK || out->n == l.from)
      return rc;
    msg_list_keep(out, keep_within_limit, &l);
  } while (out->n == l.from);
  return MSG_OK;
}

int msg_retry_claim(msg_use *u, const msg_policies *set, msg_session *session,
                    const msg_claim *query, msg_list *out, msg_err *err) {
  if (!u->slots)
    return claim_within_limits(u, set, session, query, out, err);
  msg_claim_batch batch = msg_use_claim_batch(u, set, out);
  msg_claim request = *query;
  request.batch = &batch;
  batch.is_cut = msg_claim_batch_is_full(&batch);
  const size_t before = out->n;
  const int rc = batch.is_cut ? MSG_OK : claim_within_limits(u, set, session, &request, out, err);
  /* A store that is asked for one job need not look at it first. */
  u->is_cut |= batch.is_cut ||
               (out->n == 1 && msg_claim_batch_sharing(&batch, out->at) == MSG_SHARES_NOTHING);
  for (size_t i = before; i < out->n; i++)
    msg_claim_batch_mark(&batch, &out->at[i]);
  return rc;
}
