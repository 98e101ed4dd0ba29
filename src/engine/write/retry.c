#include "engine/write/retry.h"

#include "base/mem.h"
#include "engine/dispatch/handoff.h"
#include "engine/write/route.h"
#include "model/rpc.h"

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

static int64_t topic_limit(const msg_policies *set, const char *topic, int64_t otherwise) {
  int64_t limit = msg_policies_merge(set, topic, MSG_POLICY_MAX_ATTEMPTS).max_attempts;
  return limit == MSG_POLICY_UNSET ? otherwise : limit;
}

int msg_retry_release(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                      size_t n, msg_err *err) {
  msg_policies *set = NULL;
  /* Buffered jobs are stored first, because the reads below take the lock that the writer needs. */
  int rc = msg_handoff_settle(u, call, items, n, NULL, err);
  if (rc == MSG_OK)
    rc = msg_policies_acquire(u->node, call, &set, err);
  bool by_topic = how->backoff || highest_limit(set) > 0;
  if (rc == MSG_OK && by_topic)
    rc = msg_session_lock(call->session, err);

  /* Consecutive items with the same limit and delay share one store call. */
  msg_settle run = *how;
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
    next.max_attempts = topic_limit(set, job->topic, 0);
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
  int64_t limit = topic_limit(l->set, job->topic, l->use->actor.settings->max_attempts);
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
        topic_limit(set, msg_pattern_text(query->pattern), settings.max_attempts);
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

static int64_t limit_of(const msg_use *u, const msg_policies *set, const msg_message *job) {
  return job->max_attempts ? job->max_attempts
                           : topic_limit(set, job->topic, u->actor.settings->max_attempts);
}

/* One kill loses all the jobs of a worker, and is rarely their fault. So a job may share its second
 * attempt, provided that another crash would leave it two more. */
static void mark_isolation(const msg_use *u, const msg_policies *set, msg_message *job) {
  const int64_t attempts_left = limit_of(u, set, job) - job->attempts;
  job->runs_alone = job->was_lost && (job->attempts > 2 || attempts_left < 2);
  job->settles_alone =
      job->was_lost || (attempts_left < 1 && !(job->max_attempts && msg_rpc_is_call(job)));
}

/* Returns how many jobs a claim may have that begins with these, or SIZE_MAX. */
static size_t isolation_limit(const msg_list *jobs, size_t slots) {
  size_t limit = SIZE_MAX;
  for (size_t i = 0; i < jobs->n && i < limit; i++) {
    const msg_message *job = &jobs->at[i];
    if (job->runs_alone || (job->settles_alone && !job->was_lost))
      return i > 0 ? i : 1;
    if (job->was_lost)
      limit = i > slots ? i : slots;
  }
  return limit;
}

int msg_retry_claim(msg_use *u, const msg_policies *set, msg_session *session,
                    const msg_claim *query, msg_list *out, msg_err *err) {
  const size_t before = out->n;
  u->isolated = u->slots && isolation_limit(out, u->slots) <= before;
  if (u->isolated)
    return MSG_OK;
  int rc = claim_within_limits(u, set, session, query, out, err);
  if (rc != MSG_OK || !u->slots)
    return rc;
  for (size_t i = before; i < out->n; i++)
    mark_isolation(u, set, &out->at[i]);
  const size_t kept = isolation_limit(out, u->slots);
  u->isolated = kept <= out->n;
  if (kept >= out->n)
    return MSG_OK;

  /* The other jobs return to their places. They were within their limits, which may be above the
   * worker's setting. If that fails, the caller gets them after all. */
  struct msg_unit_settle rest = {
      .how = {.verb = MSG_SETTLE_RELEASE, .refund = true, .max_attempts = INT32_MAX},
      .n = out->n - kept};
  rest.items = msg_zalloc(rest.n * sizeof *rest.items);
  if (!rest.items)
    return MSG_OK;
  for (size_t i = 0; i < rest.n; i++)
    rest.items[i] = (msg_settle_item){.id = out->at[kept + i].id, .token = out->at[kept + i].token};
  msg_err ignored = MSG_ERR_INIT;
  msg_unit unit = {.settles = &rest, .settle_count = 1};
  if (msg_route_store(u, session, &unit, &ignored) == MSG_OK)
    msg_list_truncate(out, kept);
  msg_free(rest.items);
  return MSG_OK;
}
