#include "engine/receive/throttle.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/patience.h"
#include "base/process.h"
#include "base/real.h"
#include "engine/write/retry.h"
#include "model/fields.h"

#define KIND "throttle"
enum {
  CLAIMED_POLL_MS = 100,
  POLICY_POLL_MS = MSG_POLICIES_REFRESH_MS / 4,
  CONTENTION_MS = 1000, /* A claim competes for the record this long before it finds nothing. */
  REFUND_TRIES = 3,
  IDLE_MS = 60000,     /* A record stays at least this long after its last use. */
  PAGE_RECORDS = 8,    /* A new record checks this many others. */
  LOST_RACES_MAX = 16, /* A claim that has lost this often takes a job of any priority. */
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
} throttle;

static bool has_limits(const msg_topic_policy *p) {
  return p->max_claimed > 0 || p->rate_per_s > 0;
}

static bool restricts(const msg_topic_policy *p) {
  return p->paused || has_limits(p);
}

/* Returns false only if no topic can match both a policy's pattern and a claim's. */
static bool may_overlap(const msg_pattern *policy, const msg_pattern *claim) {
  if (msg_pattern_kind_of(policy) == MSG_PATTERN_EXACT)
    return msg_pattern_match(claim, msg_pattern_text(policy));
  size_t a = msg_pattern_prefix(policy), b = msg_pattern_prefix(claim);
  return strncmp(msg_pattern_text(policy), msg_pattern_text(claim), a < b ? a : b) == 0;
}

/* Tells whether a topic that matches the pattern may have a policy that passes the test. */
static bool may_have_policy(const msg_policies *policies, const msg_pattern *pattern,
                            bool (*test)(const msg_topic_policy *)) {
  if (msg_pattern_kind_of(pattern) == MSG_PATTERN_EXACT) {
    const msg_topic_policy p =
        msg_policies_merge(policies, msg_pattern_text(pattern), MSG_POLICY_CLAIMS);
    return test(&p);
  }
  for (size_t i = 0; i < policies->n; i++)
    if (test(&policies->rows[i].policy) && may_overlap(policies->rows[i].pattern, pattern))
      return true;
  return false;
}

bool msg_throttle_applies(const msg_policies *policies, const msg_pattern *pattern) {
  return policies && (policies->pauses || policies->limits_claims) &&
         may_have_policy(policies, pattern, restricts);
}

static void retry_in(throttle *t, int64_t ms) {
  int64_t at_ms =
      msg_clock_mono_ms() + (ms < MSG_POLICIES_REFRESH_MS ? ms : MSG_POLICIES_REFRESH_MS);
  if (at_ms < t->retry_ms)
    t->retry_ms = at_ms;
}

static size_t free_slots(const throttle *t) {
  return t->use->slots > t->out->n ? t->use->slots - t->out->n : 0;
}

/* A rate is about the starts of jobs, so a worker never claims such a job ahead. This returns how
 * many of `count` jobs may come from the topic. NULL stands for the topics without limits. */
static size_t count_within_slots(const throttle *t, const char *topic, size_t count) {
  const bool needs_slots = t->use->slots && topic &&
                           msg_policies_merge(t->policies, topic, MSG_POLICY_RATE).rate_per_s > 0;
  return needs_slots && free_slots(t) < count ? free_slots(t) : count;
}

/* --- one limited topic --------------------------------------------------------------------- */

typedef struct topic_claim {
  throttle *t;
  const char *topic;
  msg_topic_policy policy;
  size_t wanted;
  msg_claim query; /* read_allowance sets its count to the part of `wanted` that is allowed. */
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
  double rate = c->policy.rate_per_s, capacity = rate > 1 ? rate : 1;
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
  if (c->policy.rate_per_s > 0)
    c->tokens -= spent;
  snprintf(body, sizeof body, "tokens=%s at=%lld locked_until=%lld", msg_real_format(c->tokens).s,
           (long long)c->at_ms, (long long)c->locked_until_ms);
  msg_named_record record = {KIND, c->topic, body, c->version};
  int rc = MSG_STORE(c->t->use, session, records.put, &record, err);
  c->version = record.version;
  return rc;
}

/* A page of records, of which `names` has those that no longer limit anything. */
typedef struct record_page {
  const msg_policies *policies;
  int64_t now_ms, versions[PAGE_RECORDS];
  msg_texts names;
  unsigned listed;
} record_page;

static int note_idle(void *arg, const msg_named_record *record, msg_err *err) {
  record_page *page = arg;
  double rate = msg_policies_merge(page->policies, record->name, MSG_POLICY_RATE).rate_per_s;
  double idle_ms = (double)page->now_ms - (double)msg_fields_int(record->body, "at", 0);
  page->listed++;
  if (idle_ms < (double)IDLE_MS || (rate > 0 && rate * idle_ms < 1000) ||
      msg_fields_int(record->body, "locked_until", 0) > page->now_ms)
    return MSG_OK;
  page->versions[page->names.n] = record->version;
  return msg_texts_add(&page->names, record->name) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

/* The policy of a pattern can limit ever new topics. A missing record means a full bucket, so a
 * topic that needs a new record first removes a few others whose buckets are full again. */
static int remove_idle_records(const topic_claim *c, msg_session *session, msg_err *err) {
  static atomic_uint position; /* The next page begins after so many records. */
  if (c->version != MSG_RECORD_ABSENT)
    return MSG_OK;
  const msg_record_range range = {.kind = KIND, .skip = position, .limit = PAGE_RECORDS};
  record_page page = {.policies = c->t->policies, .now_ms = session->ops->records.now_ms(session)};
  int rc = MSG_STORE(c->t->use, session, records.list, &range, note_idle, &page, err);
  position = page.listed < PAGE_RECORDS ? 0 : (unsigned)(range.skip + page.listed - page.names.n);
  for (size_t i = 0; (rc == MSG_OK || rc == MSG_LOCKED) && i < page.names.n; i++)
    rc = MSG_STORE(c->t->use, session, records.remove, KIND, page.names.at[i], page.versions[i],
                   err);
  msg_texts_clear(&page.names);
  return rc == MSG_LOCKED || rc == MSG_AUTH ? MSG_OK : rc;
}

/* Errors: MSG_LOCKED, without a text, while another worker is claiming. */
static int read_allowance(topic_claim *c, msg_session *session, msg_err *err) {
  const msg_topic_policy *p = &c->policy;
  size_t allowed = c->wanted;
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
    if (places == 0)
      retry_in(c->t, CLAIMED_POLL_MS);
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
  if (rc == MSG_OK && t->out->n > c->before && c->policy.rate_per_s > 0 &&
      (rc = remove_idle_records(c, session, err)) == MSG_OK)
    rc = write_record(c, session, (double)(t->out->n - c->before), err);
  return rc;
}

/* Pays and locks first, then claims, then refunds and unlocks. A crash in between can only leave
 * the topic below its limits, until the lock expires. */
static int claim_with_reservation(topic_claim *c, msg_session *session, msg_err *err) {
  throttle *t = c->t;
  const msg_call *call = t->call;
  bool locks = c->policy.max_claimed > 0;
  msg_patience patience = msg_patience_of(CONTENTION_MS);
  int rc;
  for (;;) {
    rc = read_allowance(c, session, err);
    if (rc == MSG_OK && c->query.count > 0 &&
        (rc = remove_idle_records(c, session, err)) == MSG_OK) {
      if (locks) /* The timeout bounds both this write and the claim. */
        c->locked_until_ms =
            session->ops->records.now_ms(session) + 2 * t->use->actor.settings->write_timeout_ms;
      rc = write_record(c, session, (double)c->query.count, err);
    }
    if (rc != MSG_LOCKED)
      break;
    rc = msg_patience_wait(&patience, msg_call_interrupted(call), "claim", err);
    if (rc != MSG_OK) {
      c->query.count = 0;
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

/* Claims from the one topic of `query`. *allowed is the part of its count that the limits allow. */
static int claim_limited(throttle *t, const msg_claim *query, size_t *allowed, msg_err *err) {
  msg_session *session = t->call->session;
  const char *topic = msg_pattern_text(query->pattern);
  bool local = msg_session_is_local(session);
  topic_claim c = {.t = t,
                   .topic = topic,
                   .policy = msg_policies_merge(t->policies, topic, MSG_POLICY_CLAIMS),
                   .wanted = query->count,
                   .query = *query,
                   .before = t->out->n};

  /* Read first, so that a throttled worker does not take the write lock. */
  int rc = MSG_OK;
  if (local && (query->waits || t->reader != session))
    rc = read_allowance(&c, t->reader, err);
  if (rc == MSG_OK && c.query.count > 0) {
    t->reader = session;
    rc = local ? session->ops->transaction.atomically(session, claim_in_transaction, &c, err)
               : claim_with_reservation(&c, session, err);
  }
  if (rc != MSG_OK)
    msg_list_truncate(t->out, c.before);
  *allowed = c.query.count;
  return rc;
}

static int claim_unlimited(throttle *t, const msg_claim *query, msg_err *err) {
  t->reader = t->call->session;
  return msg_retry_claim(t->use, t->policies, t->call->session, query, t->out, err);
}

/* Claims by the name of a limited topic. It reads first, so that an idle worker writes nothing. */
static int claim_topic(throttle *t, msg_claim query, msg_err *err) {
  msg_session *session = t->call->session;
  query.count = count_within_slots(t, msg_pattern_text(query.pattern), query.count);
  bool ready = true;
  size_t allowed;
  int rc = MSG_OK;
  if (query.waits || t->reader != session || !msg_session_is_local(session))
    rc = MSG_STORE(t->use, t->reader, claimable, &t->use->actor, &query, &ready, err);
  return rc == MSG_OK && ready ? claim_limited(t, &query, &allowed, err) : rc;
}

/* --- the sources of a claim by pattern ----------------------------------------------------- */

/* A source is what one call of the store can claim from: a limited topic, or all other topics. */
typedef struct source {
  const char *topic; /* NULL stands for the topics without limits. */
  int64_t priority;  /* The source has no job with a lower priority number. */
  bool peeked;       /* The store has just shown a job with exactly that priority. */
  uint64_t turn;     /* This random number orders the sources of equal priority. */
} source;

/* A binary min-heap of sources. Its owner allocates room for all of them. */
typedef struct source_heap {
  source *at;
  size_t n;
} source_heap;

static bool precedes(const source *a, const source *b) {
  return a->priority != b->priority ? a->priority < b->priority : a->turn < b->turn;
}

static void heap_push(source_heap *heap, source s) {
  size_t i = heap->n++;
  for (; i > 0 && precedes(&s, &heap->at[(i - 1) / 2]); i = (i - 1) / 2)
    heap->at[i] = heap->at[(i - 1) / 2];
  heap->at[i] = s;
}

static source heap_pop(source_heap *heap) {
  source first = heap->at[0], last = heap->at[--heap->n];
  size_t i = 0;
  for (size_t child = 1; child < heap->n; i = child, child = 2 * i + 1) {
    child += child + 1 < heap->n && precedes(&heap->at[child + 1], &heap->at[child]);
    if (!precedes(&heap->at[child], &last))
      break;
    heap->at[i] = heap->at[child];
  }
  heap->at[i] = last;
  return first;
}

/* Drawing the turns needs no shared state, so they are even for a connection that claims only once.
 * It also keeps concurrent workers from all waiting for the record of the same topic. */
static void add_source(source_heap *heap, source s) {
  msg_process_random(&s.turn, sizeof s.turn);
  heap_push(heap, s);
}

typedef struct pattern_claim {
  throttle *t;
  msg_claim query;      /* Its pattern `skipped` asks skips_topic. */
  bool selects_limited; /* `query` selects the limited topics, not the others. */
  /* These are the limited topics that the store has met. The first `known` are sorted. */
  msg_texts limited;
  size_t known;
  int64_t *claimed; /* Unless it is NULL, this holds the number of claims of each known topic. */
  source_heap heap;
  int lost_races;
  int64_t max_priority; /* No less urgent job may pass one that has to wait for a free slot. */
  int64_t stop_ms;      /* At this monotonic time, a third of the first job's lease has passed. */
  bool nomem;
} pattern_claim;

static bool is_full(const pattern_claim *c, size_t i) {
  int64_t max_claimed =
      msg_policies_merge(c->t->policies, c->limited.at[i], MSG_POLICY_MAX_CLAIMED).max_claimed;
  return c->claimed && max_claimed > 0 && c->claimed[i] >= max_claimed;
}

/* The store asks this about every topic that it considers, which also reveals the limited ones. */
static bool skips_topic(void *arg, const char *topic) {
  pattern_claim *c = arg;
  size_t i = msg_texts_search((const char *const *)c->limited.at, c->known, topic);
  if (c->selects_limited)
    return i == c->known || is_full(c, i);
  const msg_topic_policy p = msg_policies_merge(c->t->policies, topic, MSG_POLICY_CLAIMS);
  if (!restricts(&p))
    return false;
  if (i < c->known || !msg_pattern_match(c->query.pattern, topic))
    return true;
  if (p.paused)
    retry_in(c->t, POLICY_POLL_MS);
  else if (msg_texts_add(&c->limited, topic) != MSG_OK)
    c->nomem = true;
  return true;
}

/* Restricts the claim to the jobs of one source. The caller frees *exact. */
static int query_source(const pattern_claim *c, const source *s, msg_claim *query,
                        msg_pattern **exact, msg_err *err) {
  *query = c->query;
  *exact = NULL;
  if (!s->topic)
    return MSG_OK;
  if (msg_pattern_new_exact(s->topic, exact) != MSG_OK)
    return msg_err_nomem(err);
  query->pattern = *exact;
  query->skipped = NULL; /* skips_topic would skip this topic. */
  return MSG_OK;
}

/* Sets the source's priority. Errors: MSG_NOTFOUND, without a text, if it has no ready job. */
static int peek_source(pattern_claim *c, source *s, msg_err *err) {
  msg_claim query;
  msg_pattern *exact;
  int rc = query_source(c, s, &query, &exact, err);
  if (rc != MSG_OK)
    return rc;
  rc = MSG_STORE(c->t->use, c->t->reader, peek, &c->t->use->actor, &query, &s->priority, err);
  s->peeked = true;
  msg_pattern_free(exact);
  return rc;
}

/* Finds the first priority of all limited topics that are not known to be full. */
static int peek_limited(pattern_claim *c, int64_t *priority, msg_err *err) {
  c->selects_limited = true;
  int rc = MSG_STORE(c->t->use, c->t->reader, peek, &c->t->use->actor, &c->query, priority, err);
  c->selects_limited = false;
  return rc;
}

/* Counts the claims of all limited topics at once, and peeks again if some are full. */
static int peek_past_full(pattern_claim *c, int64_t *priority, msg_err *err) {
  const char *const *topics = (const char *const *)c->limited.at;
  size_t full = 0;
  bool counts = false;
  for (size_t i = 0; i < c->known && !counts; i++)
    counts = msg_policies_merge(c->t->policies, topics[i], MSG_POLICY_MAX_CLAIMED).max_claimed > 0;
  if (!counts)
    return MSG_OK;
  c->claimed = msg_alloc(c->known * sizeof *c->claimed);
  if (!c->claimed)
    return msg_err_nomem(err);
  int rc = MSG_STORE(c->t->use, c->t->reader, flow.claimed, topics, c->known, c->claimed, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; i < c->known; i++)
    full += is_full(c, i);
  if (full == 0)
    return MSG_OK;
  retry_in(c->t, CLAIMED_POLL_MS);
  return full == c->known ? MSG_NOTFOUND : peek_limited(c, priority, err);
}

/* The limited topics start with the first priority of them all. A claim can then stop at the first
 * topic that has this priority, and need not ask each one. */
static int add_limited_sources(pattern_claim *c, msg_err *err) {
  int64_t priority = INT64_MIN;
  if (c->known > 1) {
    int rc = peek_limited(c, &priority, err);
    if (rc == MSG_OK)
      rc = peek_past_full(c, &priority, err);
    if (rc != MSG_OK)
      return rc == MSG_NOTFOUND ? MSG_OK : rc;
  }
  for (size_t i = 0; i < c->known; i++)
    if (!is_full(c, i))
      add_source(&c->heap, (source){.topic = c->limited.at[i], .priority = priority});
  return MSG_OK;
}

/* --- claiming by priority ------------------------------------------------------------------ */

/* Each source costs its own calls of the store, while the leases of the earlier ones run. */
static bool wants_more(const pattern_claim *c) {
  return c->t->out->n < c->t->goal && !c->t->use->is_cut && msg_clock_mono_ms() < c->stop_ms;
}

/* Moves the sources that have the first priority from the heap to `tied`, in the order of their
 * turns. It moves at most one for each free slot, or else for each job that the claim still wants,
 * because each costs a call of the store. */
static int pop_tied(pattern_claim *c, source *tied, size_t *n, msg_err *err) {
  const size_t missing = c->t->goal - c->t->out->n, slots = free_slots(c->t);
  const size_t wanted = slots > 0 && slots < missing ? slots : missing;
  *n = 0;
  while (*n < wanted && wants_more(c) && c->heap.n > 0 &&
         c->heap.at[0].priority <= (*n == 0 ? c->max_priority : tied[0].priority)) {
    source s = heap_pop(&c->heap);
    if (count_within_slots(c->t, s.topic, missing) == 0) {
      c->max_priority = s.priority;
      continue;
    }
    if (s.peeked) {
      tied[(*n)++] = s;
      continue;
    }
    int rc = peek_source(c, &s, err);
    if (rc == MSG_NOTFOUND)
      continue;
    if (rc != MSG_OK)
      return rc;
    if (*n > 0 && s.priority < tied[0].priority) /* A more urgent job has just arrived. */
      s.priority = tied[0].priority;
    heap_push(&c->heap, s);
  }
  return MSG_OK;
}

/* Claims at most `count` jobs, and returns the source to the heap if it may give more. If another
 * worker wins the peeked job, `max_priority` keeps this one from taking a less urgent job. */
static int claim_source(pattern_claim *c, source s, size_t count, int64_t max_priority,
                        msg_err *err) {
  const size_t before = c->t->out->n;
  const bool bounded = max_priority < INT64_MAX && c->lost_races < LOST_RACES_MAX;
  const int64_t began_ms = msg_clock_mono_ms();
  size_t allowed = count = count_within_slots(c->t, s.topic, count);
  if (count == 0) {
    heap_push(&c->heap, s);
    return MSG_OK;
  }
  msg_claim query;
  msg_pattern *exact;
  int rc = query_source(c, &s, &query, &exact, err);
  if (rc != MSG_OK)
    return rc;
  query.count = count;
  query.max_priority = bounded ? &max_priority : NULL;
  rc = s.topic ? claim_limited(c->t, &query, &allowed, err) : claim_unlimited(c->t, &query, err);
  msg_pattern_free(exact);
  size_t got = c->t->out->n - before;
  if (got > 0 && c->stop_ms == MSG_NEVER)
    c->stop_ms = began_ms + query.lease_ms / 3;
  if (rc != MSG_OK || (got < count && (got == allowed || !bounded)))
    return rc;
  c->lost_races += got == 0;
  s.peeked = false;
  heap_push(&c->heap, s);
  return MSG_OK;
}

/* Sources of equal priority share the claim evenly. One that is alone gives all its jobs that
 * precede those of the next source. */
static int claim_from_heap(pattern_claim *c, source *tied, msg_err *err) {
  throttle *t = c->t;
  while (wants_more(c)) {
    size_t n;
    int rc = pop_tied(c, tied, &n, err);
    if (rc != MSG_OK || n == 0)
      return rc;
    const size_t share = (t->goal - t->out->n) / n;
    int64_t max_priority = tied[0].priority;
    if (n == 1 && c->heap.n == 0)
      max_priority = INT64_MAX;
    else if (n == 1 && c->heap.at[0].priority > max_priority)
      max_priority = c->heap.at[0].priority - 1;
    max_priority = max_priority < c->max_priority ? max_priority : c->max_priority;
    for (size_t i = 0; i < n && wants_more(c); i++) {
      rc = claim_source(c, tied[i], share, max_priority, err);
      if (rc != MSG_OK)
        return rc;
    }
  }
  return MSG_OK;
}

static int claim_by_priority(pattern_claim *c, msg_err *err) {
  source unlimited = {0};
  int rc = peek_source(c, &unlimited, err);
  if (rc != MSG_OK && rc != MSG_NOTFOUND)
    return rc;
  msg_texts_sort_unique(&c->limited);
  c->known = c->limited.n;
  const size_t sources = c->known + 1;
  c->heap = (source_heap){.at = msg_alloc(2 * sources * sizeof(source))};
  if (!c->heap.at)
    return msg_err_nomem(err);
  source *tied = c->heap.at + sources;
  if (rc == MSG_OK)
    add_source(&c->heap, unlimited);
  rc = add_limited_sources(c, err);
  if (rc == MSG_OK)
    rc = claim_from_heap(c, tied, err);
  msg_free(c->heap.at);
  msg_free(c->claimed);
  c->claimed = NULL;
  return rc;
}

static int claim_unpaused(pattern_claim *c, msg_err *err) {
  throttle *t = c->t;
  const size_t before = t->out->n;
  int rc = MSG_OK;
  if (!c->query.waits && t->reader == t->call->session)
    rc = msg_session_lock(t->call->session, err);
  if (rc != MSG_OK)
    return rc;
  if (!may_have_policy(t->policies, c->query.pattern, has_limits)) {
    bool ready = true;
    if (c->query.waits)
      rc = MSG_STORE(t->use, t->reader, claimable, &t->use->actor, &c->query, &ready, err);
    return rc == MSG_OK && ready ? claim_unlimited(t, &c->query, err) : rc;
  }
  /* A claim can make delayed jobs ready, and so reveal further limited topics. */
  do
    rc = claim_by_priority(c, err);
  while (rc == MSG_OK && t->out->n == before && c->limited.n > c->known);
  return rc;
}

static int claim_pattern(throttle *t, const msg_claim *query, msg_err *err) {
  pattern_claim c = {.t = t, .query = *query, .max_priority = INT64_MAX, .stop_ms = MSG_NEVER};
  msg_pattern *predicate = msg_pattern_new_predicate(skips_topic, &c);
  if (!predicate)
    return msg_err_nomem(err);
  c.query.skipped = predicate;
  int rc = claim_unpaused(&c, err);
  t->use->is_cut |= c.max_priority < INT64_MAX && t->out->n < t->goal;
  msg_texts_clear(&c.limited);
  msg_pattern_free(predicate);
  return rc == MSG_OK && c.nomem ? msg_err_nomem(err) : rc;
}

int msg_throttle_claim(msg_use *u, const msg_call *call, const msg_policies *policies,
                       const msg_claim *query, msg_list *out, int64_t *retry_ms, msg_err *err) {
  const size_t before = out->n;
  const char *topic = msg_pattern_text(query->pattern);
  const struct msg_transaction_ops *transaction = &call->session->ops->transaction;
  /* An error can end the host's transaction, so this has to be asked beforehand. */
  const bool may_roll_back = query->count > 1 && msg_session_is_local(call->session) &&
                             transaction->blocks_writers(call->session);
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
  else if (msg_policies_merge(policies, topic, MSG_POLICY_PAUSED).paused)
    retry_in(&t, POLICY_POLL_MS);
  else
    rc = claim_topic(&t, *query, err);
  *retry_ms = t.retry_ms;

  /* A worker that lost a race inside BEGIN now holds the write lock, and must not wait with it. */
  bool pinned =
      call->aside && t.reader == call->session && transaction->blocks_writers(call->session);
  if (rc == MSG_OK && out->n == before && pinned)
    return msg_err_set(err, MSG_TIMEOUT, "claim on '%s': nothing came", msg_show(topic).s);
  /* Without the host's transaction, the claims of earlier turns hold even if a later one fails. */
  if (rc != MSG_OK && (out->n == before || may_roll_back)) {
    msg_list_truncate(out, before);
    return rc;
  }
  if (out->n > before && !u->slots) /* A worker must find the jobs for its slots first. */
    msg_list_sort(&(msg_list){.at = out->at + before, .n = out->n - before});
  return MSG_OK;
}
