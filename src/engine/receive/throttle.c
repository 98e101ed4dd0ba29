#include "engine/receive/throttle.h"

#include <stdio.h>

#include "base/mem.h"
#include "base/patience.h"
#include "base/real.h"
#include "engine/write/retry.h"
#include "model/fields.h"

#define KIND "throttle"
enum {
  CLAIMED_POLL_MS = 100,
  POLICY_POLL_MS = MSG_POLICIES_REFRESH_MS / 4,
  CONTENTION_MS = 1000, /* A claim competes for the record this long before it finds nothing. */
  REFUND_TRIES = 3,
};

/* One call of msg_throttle_claim. */
typedef struct throttle {
  msg_use *use;
  const msg_call *call;
  const msg_policies *policies;
  msg_session *reader; /* Reads go beside the host's transaction until a claim has joined it. */
  msg_list *out;
  size_t goal; /* The length of *out at which the claim is satisfied. */
  int64_t retry_ms;
  msg_texts limited; /* The limited topics that the store has met under the claim's pattern. */
  bool met_full;     /* One of them was at its max_claimed. */
  int64_t *claimed;  /* owned; once met_full, the claims of the topics that were met first */
  bool nomem;
} throttle;

static bool has_limits(const msg_topic_policy *p) {
  return p->max_claimed > 0 || p->rate_per_s > 0;
}

bool msg_throttle_applies(const msg_policies *policies, const msg_pattern *pattern) {
  if (!policies || (!policies->pauses && !policies->limits_claims))
    return false;
  if (msg_pattern_kind_of(pattern) != MSG_PATTERN_EXACT)
    return true;
  const msg_topic_policy *p = msg_policies_find(policies, msg_pattern_text(pattern));
  return p->paused || has_limits(p);
}

static void retry_in(throttle *t, int64_t ms) {
  int64_t at_ms =
      msg_clock_mono_ms() + (ms < MSG_POLICIES_REFRESH_MS ? ms : MSG_POLICIES_REFRESH_MS);
  if (at_ms < t->retry_ms)
    t->retry_ms = at_ms;
}

/* --- one limited topic --------------------------------------------------------------------- */

typedef struct topic_claim {
  throttle *t;
  const char *topic;
  const msg_topic_policy *policy;
  msg_claim query; /* read_allowance sets its count. */
  size_t before;   /* The length of the output before this claim. */
  /* The topic's record. Times are by the store's clock. */
  double tokens;
  int64_t at_ms, locked_until_ms, version;
} topic_claim;

/* Reads the record and refills the bucket, which holds the tokens of one second, at least one. */
static int read_record(topic_claim *c, msg_session *session, msg_err *err) {
  char *body = NULL;
  int rc = MSG_STORE(c->t->use, session, records.get, KIND, c->topic, &body, &c->version, err);
  int64_t now_ms = session->ops->records.now_ms(session);
  double rate = c->policy->rate_per_s, capacity = rate > 1 ? rate : 1;
  c->tokens = msg_fields_real(body, "tokens", capacity);
  c->at_ms = msg_fields_int(body, "at", now_ms);
  c->locked_until_ms = msg_fields_int(body, "locked_until", 0);
  msg_free(body);
  bool clock_went_back = c->at_ms > now_ms + MSG_CLOCK_SKEW_MS;
  if (now_ms > c->at_ms || clock_went_back) {
    c->tokens += clock_went_back ? capacity : rate * (double)(now_ms - c->at_ms) / 1000;
    c->at_ms = now_ms;
  }
  if (rate <= 0 || !(c->tokens <= capacity))
    c->tokens = capacity;
  if (c->locked_until_ms <= now_ms || clock_went_back)
    c->locked_until_ms = 0;
  return rc;
}

static int write_record(topic_claim *c, msg_session *session, double spent, msg_err *err) {
  char body[128];
  if (c->policy->rate_per_s > 0)
    c->tokens -= spent;
  snprintf(body, sizeof body, "tokens=%s at=%lld locked_until=%lld", msg_real_format(c->tokens).s,
           (long long)c->at_ms, (long long)c->locked_until_ms);
  msg_named_record record = {KIND, c->topic, body, c->version};
  int rc = MSG_STORE(c->t->use, session, records.put, &record, err);
  c->version = record.version;
  return rc;
}

/* Errors: MSG_LOCKED, without a text, while another worker is claiming. */
static int read_allowance(topic_claim *c, msg_session *session, msg_err *err) {
  const msg_topic_policy *p = c->policy;
  size_t allowed = c->t->goal - c->before;
  c->query.count = 0;
  int rc = read_record(c, session, err);
  if (rc != MSG_OK)
    return rc;
  if (c->locked_until_ms)
    return MSG_LOCKED;
  if (p->rate_per_s > 0 && c->tokens < 1) {
    retry_in(c->t, (int64_t)((1 - c->tokens) * 1000 / p->rate_per_s) + 1);
    return MSG_OK;
  }
  if (p->rate_per_s > 0 && c->tokens < (double)allowed)
    allowed = (size_t)c->tokens;
  if (p->max_claimed > 0) {
    int64_t claimed = 0;
    rc = MSG_STORE(c->t->use, session, flow.claimed, &c->topic, 1, &claimed, err);
    uint64_t places = claimed < p->max_claimed ? (uint64_t)(p->max_claimed - claimed) : 0;
    allowed = places < allowed ? (size_t)places : allowed;
    if (places == 0) {
      retry_in(c->t, CLAIMED_POLL_MS);
      c->t->met_full = true;
    }
  }
  c->query.count = allowed;
  return rc;
}

static int claim_in_transaction(msg_session *session, void *arg, msg_err *err) {
  topic_claim *c = arg;
  throttle *t = c->t;
  msg_list_truncate(t->out, c->before);
  int rc = read_allowance(c, session, err);
  if (rc == MSG_OK && c->query.count > 0)
    rc = msg_retry_claim(t->use, t->policies, session, &c->query, t->out, err);
  if (rc == MSG_OK && t->out->n > c->before && c->policy->rate_per_s > 0)
    rc = write_record(c, session, (double)(t->out->n - c->before), err);
  return rc;
}

/* Pays and locks first, then claims, then refunds and unlocks. A crash in between can only leave
 * the topic below its limits, until the lock expires. */
static int claim_with_reservation(topic_claim *c, msg_session *session, msg_err *err) {
  throttle *t = c->t;
  const msg_call *call = t->call;
  bool locks = c->policy->max_claimed > 0;
  msg_patience patience = msg_patience_of(CONTENTION_MS);
  int rc;
  for (;;) {
    rc = read_allowance(c, session, err);
    if (rc == MSG_OK && c->query.count > 0) {
      if (locks) /* The timeout bounds both this write and the claim. */
        c->locked_until_ms =
            session->ops->records.now_ms(session) + 2 * t->use->actor.settings->write_timeout_ms;
      rc = write_record(c, session, (double)c->query.count, err);
    }
    if (rc != MSG_LOCKED)
      break;
    rc = msg_patience_wait(&patience, msg_call_interrupted(call), "claim", err);
    if (rc != MSG_OK) {
      retry_in(t, CLAIMED_POLL_MS);
      return rc == MSG_BUSY ? MSG_OK : rc;
    }
  }
  if (rc != MSG_OK || c->query.count == 0)
    return rc;

  rc = msg_retry_claim(t->use, t->policies, session, &c->query, t->out, err);
  size_t unused = c->query.count - (t->out->n - c->before);
  if (rc == MSG_UNAVAILABLE || (!locks && unused == 0))
    return rc;
  msg_err ignored; /* The claimed messages are the caller's, whatever happens now. */
  c->locked_until_ms = 0;
  for (int i = 0; i < REFUND_TRIES; i++)
    if (write_record(c, session, -(double)unused, &ignored) != MSG_LOCKED ||
        read_record(c, session, &ignored) != MSG_OK || c->locked_until_ms)
      break;
  return rc;
}

static int claim_limited(throttle *t, const msg_claim *query, const char *topic, msg_err *err) {
  msg_session *session = t->call->session;
  bool local = msg_session_is_local(session);
  topic_claim c = {.t = t,
                   .topic = topic,
                   .policy = msg_policies_find(t->policies, topic),
                   .query = *query,
                   .before = t->out->n};
  msg_pattern *exact = NULL;
  if (msg_pattern_new_exact(topic, &exact) != MSG_OK)
    return msg_err_nomem(err);
  c.query.pattern = exact;

  /* Read first, so that idle or throttled workers write nothing. */
  bool ready = true;
  int rc = MSG_OK;
  if (query->waits || t->reader != session || !local) {
    rc = MSG_STORE(t->use, t->reader, claimable, &t->use->actor, &c.query, &ready, err);
    if (rc == MSG_OK && ready && local)
      rc = read_allowance(&c, t->reader, err);
  }
  if (rc == MSG_OK && ready && c.query.count > 0) {
    t->reader = session;
    rc = local ? session->ops->transaction.atomically(session, claim_in_transaction, &c, err)
               : claim_with_reservation(&c, session, err);
  }
  if (rc != MSG_OK)
    msg_list_truncate(t->out, c.before);
  msg_pattern_free(exact);
  return rc;
}

/* --- patterns ------------------------------------------------------------------------------ */

/* The store asks this about every topic that it considers, which also reveals the limited ones. */
static bool is_restricted(void *arg, const char *topic) {
  throttle *t = arg;
  const msg_topic_policy *p = msg_policies_find(t->policies, topic);
  if (p->paused)
    retry_in(t, POLICY_POLL_MS);
  else if (has_limits(p) && msg_texts_add(&t->limited, topic) != MSG_OK)
    t->nomem = true;
  return p->paused || has_limits(p);
}

/* A count for one topic reads the claims of all topics. After the first full topic, one count for
 * all `known` topics therefore tells which others are full too. */
static int claim_unless_full(throttle *t, const msg_claim *query, size_t i, size_t known,
                             msg_err *err) {
  const char *const *topics = (const char *const *)t->limited.at;
  if (!msg_pattern_match(query->pattern, topics[i]))
    return MSG_OK;
  int64_t max_claimed = msg_policies_find(t->policies, topics[i])->max_claimed;
  if (!t->met_full || max_claimed <= 0 || i >= known)
    return claim_limited(t, query, topics[i], err);
  if (!t->claimed) {
    t->claimed = msg_alloc(known * sizeof *t->claimed);
    if (!t->claimed)
      return msg_err_nomem(err);
    int rc = MSG_STORE(t->use, t->reader, flow.claimed, topics, known, t->claimed, err);
    if (rc != MSG_OK)
      return rc;
  }
  return t->claimed[i] < max_claimed ? claim_limited(t, query, topics[i], err) : MSG_OK;
}

/* Each limited topic needs a claim of its own, and one more claim serves all other topics. They
 * take turns at going first, so that no backlog starves the others. */
static int claim_in_turns(throttle *t, const msg_claim *query, msg_claim *others, msg_err *err) {
  msg_session *session = t->call->session;
  bool ready = true;
  int rc = MSG_OK;
  if (!query->waits && t->reader == session)
    rc = msg_session_lock(session, err);
  if (rc == MSG_OK && (query->waits || t->policies->limits_claims))
    rc = MSG_STORE(t->use, t->reader, claimable, &t->use->actor, others, &ready, err);
  msg_texts_sort_new(&t->limited, 0);
  msg_oid random = msg_oid_new();
  size_t turns = t->limited.n + 1, first = msg_oid_hash(&random) % turns;
  /* A claim can make delayed messages due, which adds their topics to the end. */
  for (size_t i = 0; rc == MSG_OK && i <= t->limited.n && t->out->n < t->goal; i++) {
    size_t turn = i < turns ? (first + i) % turns : i;
    if (turn > 0) {
      rc = claim_unless_full(t, query, turn - 1, turns - 1, err);
    } else if (ready) {
      others->count = t->goal - t->out->n;
      t->reader = session;
      rc = msg_retry_claim(t->use, t->policies, session, others, t->out, err);
      msg_texts_sort_new(&t->limited, turns - 1);
    }
  }
  return rc;
}

static int claim_pattern(throttle *t, const msg_claim *query, msg_err *err) {
  msg_pattern *restricted = msg_pattern_new_predicate(is_restricted, t);
  const msg_pattern **skipped =
      (const msg_pattern **)msg_alloc((query->paused_count + 1) * sizeof(msg_pattern *));
  int rc = MSG_OK;
  t->nomem = !restricted || !skipped;
  if (restricted && skipped) {
    msg_claim others = *query;
    for (size_t i = 0; i < query->paused_count; i++)
      skipped[i] = query->paused[i];
    skipped[others.paused_count++] = restricted;
    others.paused = skipped;
    rc = claim_in_turns(t, query, &others, err);
  }
  msg_free((void *)skipped);
  msg_pattern_free(restricted);
  return rc;
}

int msg_throttle_claim(msg_use *u, const msg_call *call, const msg_policies *policies,
                       const msg_claim *query, msg_list *out, int64_t *retry_ms, msg_err *err) {
  const size_t before = out->n;
  const char *topic = msg_pattern_text(query->pattern);
  throttle t = {.use = u,
                .call = call,
                .policies = policies,
                .reader = msg_call_looks(call),
                .out = out,
                .goal = before + query->count,
                .retry_ms = MSG_NEVER};
  int rc = MSG_OK;
  if (msg_pattern_kind_of(query->pattern) != MSG_PATTERN_EXACT)
    rc = claim_pattern(&t, query, err);
  else if (msg_policies_find(policies, topic)->paused)
    retry_in(&t, POLICY_POLL_MS);
  else
    rc = claim_limited(&t, query, topic, err);
  msg_texts_clear(&t.limited);
  msg_free(t.claimed);
  *retry_ms = t.retry_ms;
  if (rc == MSG_OK && t.nomem)
    rc = msg_err_nomem(err);

  /* A worker that lost a race inside BEGIN now holds the write lock, and must not wait with it. */
  const struct msg_transaction_ops *transaction = &call->session->ops->transaction;
  bool pinned =
      call->aside && t.reader == call->session && transaction->blocks_writers(call->session);
  if (rc == MSG_OK && out->n == before && pinned)
    return msg_err_set(err, MSG_TIMEOUT, "claim on '%s': nothing came", msg_show(topic).s);
  /* Without the host's transaction, the claims of earlier turns hold even if a later one fails. */
  if (rc != MSG_OK && (out->n == before || msg_session_is_local(call->session))) {
    msg_list_truncate(out, before);
    return rc;
  }
  if (out->n > before)
    msg_list_sort(&(msg_list){.at = out->at + before, .n = out->n - before});
  return MSG_OK;
}
