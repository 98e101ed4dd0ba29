#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/patience.h"
#include "base/str.h"
#include "engine/coordination/scheduler.h"
#include "engine/dispatch/handoff.h"
#include "engine/node/offer.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/writes.h"
#include "engine/receive/throttle.h"
#include "engine/write/retry.h"

/* --- listening ----------------------------------------------------------------------------- */

static msg_listening *find_listen_locked(const msg_node *node, const char *pattern) {
  for (size_t i = 0; i < node->listen_count; i++)
    if (strcmp(msg_pattern_text(node->listens[i].pattern), pattern) == 0)
      return &node->listens[i];
  return NULL;
}

static bool knows_listen(msg_node *node, const char *pattern) {
  msg_mutex_lock(node->mtx);
  bool known = find_listen_locked(node, pattern) != NULL;
  msg_mutex_unlock(node->mtx);
  return known;
}

/* A pattern to which the node listens is compiled already. */
static int compile_pattern(msg_node *node, const char *text, msg_pattern **out, msg_err *err) {
  msg_mutex_lock(node->mtx);
  const msg_listening *known = find_listen_locked(node, text);
  *out = known ? msg_pattern_ref(known->pattern) : NULL;
  msg_mutex_unlock(node->mtx);
  return *out ? MSG_OK : msg_pattern_new(text, out, err);
}

/* Without memory it is asked again next time: no harm done. Nothing of it was pushed yet. */
static void remember_listen(msg_node *node, const char *pattern) {
  msg_listening new = {.since_ms = msg_clock_mono_ms()};
  if (msg_pattern_new(pattern, &new.pattern, NULL) != MSG_OK)
    return;
  msg_mutex_lock(node->mtx);
  if (!find_listen_locked(node, pattern) &&
      msg_grow(&node->listens, &node->listen_cap, node->listen_count + 1, sizeof *node->listens) ==
          MSG_OK) {
    node->listens[node->listen_count++] = new;
    new.pattern = NULL;
    node->looked.epoch = 0;
  }
  msg_mutex_unlock(node->mtx);
  msg_pattern_free(new.pattern);
}

static void forget_listen(msg_node *node, const char *pattern) {
  msg_mutex_lock(node->mtx);
  msg_listening *l = find_listen_locked(node, pattern);
  node->matches.changes++;
  if (l) {
    msg_pattern_free(l->pattern);
    *l = node->listens[--node->listen_count];
  }
  msg_inbox_lose(&node->inbox); /* what came by it is not wanted any more */
  msg_mutex_unlock(node->mtx);
}

void msg_node_forget(msg_node *node) {
  if (msg_node_check(node, NULL) != MSG_OK)
    return;
  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < node->listen_count; i++)
    msg_pattern_free(node->listens[i].pattern);
  node->listen_count = 0;
  node->matches.changes++;
  msg_inbox_lose(&node->inbox);
  msg_mutex_unlock(node->mtx);
}

static int listen(msg_use *u, msg_call *call, const char *pattern, bool catch_up, msg_err *err) {
  int rc = MSG_STORE(u, msg_call_looks(call), membership.listen, &u->actor, pattern, catch_up, err);
  if (rc == MSG_OK) {
    msg_mutex_lock(u->node->mtx);
    u->node->matches.changes++;
    msg_mutex_unlock(u->node->mtx);
  }
  if (rc == MSG_OK || rc == MSG_EXISTS)
    remember_listen(u->node, pattern);
  return rc;
}

/* Refuses what no pattern can be, before the store hears of it. */
static int check_patterns(const char *pattern, const char *regex, msg_err *err) {
  msg_pattern *topic = NULL, *value = NULL;
  int rc = msg_pattern_new(pattern, &topic, err);
  if (rc == MSG_OK && regex)
    rc = msg_pattern_new_regex(regex, &value, err);
  msg_pattern_free(topic);
  msg_pattern_free(value);
  return rc;
}

int msg_node_listen(msg_node *node, msg_call *call, const char *pattern, const char *regex,
                    const bool *catch_up, msg_err *err) {
  msg_use u;
  int rc = check_patterns(pattern, regex, err);
  if (rc == MSG_OK)
    rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = listen(&u, call, pattern, catch_up ? *catch_up : msg_settings_catch_up(&u.policy->settings),
              err);
  if (rc == MSG_OK || rc == MSG_EXISTS) {
    bool changed;
    int set = msg_matches_set(&u, msg_call_looks(call), pattern, regex, &changed, err);
    rc = set != MSG_OK || changed ? set : rc;
  }
  msg_use_end(&u);
  if (rc == MSG_OK || rc == MSG_EXISTS)
    msg_gate_move(node->changes); /* for those that await everything listened to */
  return rc;
}

int msg_node_unlisten(msg_node *node, msg_call *call, const char *pattern, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = MSG_STORE(&u, call->session, membership.unlisten, &u.actor, pattern, err);
  if (rc == MSG_OK || rc == MSG_NOTFOUND) {
    bool changed;
    forget_listen(node, pattern);
    int set = msg_matches_set(&u, call->session, pattern, NULL, &changed, err);
    rc = set != MSG_OK || changed ? set : rc;
  }
  msg_use_end(&u);
  return rc;
}

/* --- awaiting ------------------------------------------------------------------------------ */

/* Skipping the backlog may outlast the timeout. New messages prolong it by at most this. */
#define SKIP_GRACE_MS 100

static int look_for_await(msg_look *l, msg_wait *w, const msg_pattern *pattern, size_t max,
                          msg_list *out, msg_err *err) {
  msg_unseen query = {.pattern = pattern, .skips_answers = l->skips_answers, .max = max};
  const size_t before = out->n;
  int rc = msg_matches_acquire(l->use, msg_call_looks(l->call), &l->matches, err);
  while (rc == MSG_OK && query.max > 0) {
    size_t skipped = l->skipped;
    rc = msg_look_take(l, &query, out, err);
    /* A side connection cannot see the receipts that the host's transaction now holds. */
    if (rc != MSG_OK || l->skipped == skipped || (l->call->aside && out->n > before))
      break;
    query.max = max - (out->n - before);
    int64_t now_ms = msg_clock_mono_ms();
    bool past_backlog = l->skipped_at_ms > msg_clock_now_ms() - (now_ms - w->begin_ms);
    int64_t end_ms = out->n > before ? w->begin_ms : w->deadline_ms;
    if (past_backlog && now_ms - SKIP_GRACE_MS > end_ms) {
      w->last = true;
      break;
    }
    rc = msg_wait_probe(w, err);
  }
  msg_matches_unref(l->matches);
  l->matches = NULL;
  return out->n > before ? MSG_OK : rc; /* Marked messages must reach the caller. */
}

/* Looks until something came or the wait is over. */
static int await(msg_look *l, msg_wait *w, const msg_pattern *pattern, size_t max, msg_list *out,
                 msg_err *err) {
  const size_t before = out->n;
  msg_use *u = l->use;
  int rc = MSG_OK;
  if (pattern && !knows_listen(u->node, msg_pattern_text(pattern))) {
    rc = listen(u, l->call, msg_pattern_text(pattern), msg_settings_catch_up(&u->policy->settings),
                err);
    if (rc == MSG_OK)
      rc = msg_matches_add_implicit(u, msg_call_looks(l->call), msg_pattern_text(pattern), err);
  }
  if (rc == MSG_EXISTS)
    rc = MSG_OK;
  unsigned handoff_epoch = msg_handoff_epoch();
  while (rc == MSG_OK) {
    msg_wait_mark(w);
    l->asked = false;
    rc = look_for_await(l, w, pattern, max, out, err);
    if (rc == MSG_OK && out->n == before) {
      rc = msg_handoff_await(u, l->call, pattern, max, handoff_epoch, out, err);
      if (rc == MSG_LOCKED) {
        rc = MSG_OK;
        handoff_epoch = msg_handoff_epoch();
        l->looked.epoch = 0; /* The watch may not have delivered them yet. */
        continue;
      }
    }
    if (rc == MSG_OK && out->n == before && w->last && !w->told && !l->asked) {
      l->goes_on = false;
      l->looked.epoch = 0;
      rc = look_for_await(l, w, pattern, max, out, err);
    }
    if (rc != MSG_OK || out->n > before)
      break;
    rc = msg_wait_again(w, err);
  }
  if (rc == MSG_OK)
    msg_look_handed(u->node, out, before, MSG_STAT_AWAITED);
  return rc;
}

int msg_node_await(msg_node *node, msg_call *call, const char *pattern, int64_t timeout_ms,
                   size_t max, const msg_await_options *options, msg_list *out, msg_err *err) {
  msg_use u;
  msg_wait w;
  msg_look look;
  msg_pattern *compiled = NULL;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  if (max == 0)
    rc = msg_err_set(err, MSG_INVALID, "await: a maximum of 0 messages: give 1 or more");
  if (rc == MSG_OK && pattern)
    rc = compile_pattern(node, pattern, &compiled, err);
  if (rc == MSG_OK)
    rc = msg_wait_begin(&w, &u, call, "await", pattern, timeout_ms, err);
  if (rc == MSG_OK) {
    msg_look_begin(&look, &u, call);
    look.goes_on = w.waits || (options && options->goes_on);
    look.skips_answers = options && options->skips_answers;
    do
      rc = await(&look, &w, compiled, max, out, err);
    while (rc == MSG_BUSY && (rc = msg_wait_for_lock(&w, err)) == MSG_OK);
    if (rc == MSG_TIMEOUT && w.last)
      msg_cursor_pace(node->cursor, timeout_ms);
    msg_look_end(&look);
    msg_wait_end(&w);
  }
  msg_pattern_free(compiled);
  msg_use_end(&u);
  return rc;
}

/* --- claims that found nothing ------------------------------------------------------------- */

/* Remembers `p` (taken) as claimed in vain, the latest; or forgets its text. */
static void note_vain(msg_node *node, msg_pattern *p, bool vain) {
  size_t i = 0;
  msg_mutex_lock(node->mtx);
  while (i < node->vain_count && strcmp(msg_pattern_text(node->vain[i]), msg_pattern_text(p)) != 0)
    i++;
  if (vain && i == MSG_VAIN_MAX) /* The text is new, and the oldest one makes room for it. */
    i = 0;
  if (i < node->vain_count) {
    msg_pattern_free(node->vain[i]);
    node->vain_count--;
    memmove(&node->vain[i], &node->vain[i + 1], (node->vain_count - i) * sizeof node->vain[0]);
  }
  if (vain)
    node->vain[node->vain_count++] = p;
  else
    msg_pattern_free(p);
  msg_mutex_unlock(node->mtx);
}

bool msg_node_claimed_in_vain(msg_node *node, const char *topic) {
  if (msg_node_check(node, NULL) != MSG_OK)
    return false;
  bool vain = false;
  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < node->vain_count && !vain; i++)
    vain = msg_pattern_match(node->vain[i], topic);
  msg_mutex_unlock(node->mtx);
  return vain;
}

/* --- claiming ------------------------------------------------------------------------------ */

/* A woken claim queues for the write lock only after it has tried for this long. */
#define TRY_LOCK_MS 250
enum { STAGGER_AFTER_WAKES = 4, STAGGER_MAX_MS = 4 };

/* One claim, at work. */
typedef struct claiming {
  msg_use *use;
  msg_call *call;
  msg_wait *wait;
  msg_claim *query;
  msg_claim_options options;
  size_t most; /* This is the count that the caller has given. */
  msg_bid bid; /* while it waits */
  /* the last look at the store: what came since is offered */
  uint32_t epoch;
  bool has_looked; /* The last look was not throttled, so that a later claim may continue it. */
  const msg_policies *policies; /* borrowed for one look */
  bool continues;               /* The claim continues an empty one, and has not looked yet. */
  uint32_t continued_mark;
} claiming;

/* A claim writes, so a waiter asks first whether there is something: fifty idle ones cost no
 * write. Where what comes is pushed, looks are rare. */
static int claim_by_look(claiming *c, msg_list *out, msg_err *err) {
  msg_use *u = c->use;
  bool there = true;
  int rc = MSG_OK;
  c->epoch = msg_cursor_epoch(u->node->cursor);
  c->has_looked = true;
  if (c->wait->waits && c->epoch == 0)
    rc = MSG_STORE(u, msg_call_looks(c->call), claimable, &u->actor, c->query, &there, err);
  if (rc == MSG_OK && there)
    rc = msg_retry_claim(u, c->policies, c->call->session, c->query, out, err);
  return rc;
}

/* What goes wrong with them is for whoever looks. */
static int claim_offered(claiming *c, msg_list *out, msg_err *err) {
  msg_use *u = c->use;
  msg_oid ids[MSG_OFFERS_MAX];
  const char *topics[MSG_OFFERS_MAX];
  msg_claim query = *c->query;
  const size_t before = out->n;
  query.offered = ids;
  query.offered_topics = topics;
  query.offered_count = msg_bid_list(&c->bid, c->wait->last ? MSG_NEVER : msg_clock_mono_ms(), ids,
                                     topics, &query.offers_likely_free);
  if (u->slots && query.offers_likely_free)
    query.offered_count = msg_bid_count_fitting(&c->bid, query.offered_count,
                                                msg_use_claim_batch(u, c->policies, out));
  if (query.offered_count == 0)
    return MSG_OK;
  int rc = msg_retry_claim(u, c->policies, c->call->session, &query, out, err);
  msg_bid_tried(&c->bid, query.offered_count, out->n > before);
  if (rc != MSG_OK)
    msg_cursor_lose(u->node->cursor);
  return rc;
}

static int claim_unthrottled(claiming *c, msg_list *out, msg_err *err) {
  msg_use *u = c->use;
  /* A watch that polls offers nothing. It moves the mark whenever something may have changed. */
  if (c->continues && c->epoch == 0 && c->wait->mark == c->continued_mark)
    return MSG_OK;
  bool offered = c->wait->waits && c->epoch != 0 && c->epoch == msg_cursor_epoch(u->node->cursor) &&
                 !msg_bid_look(&c->bid);
  if (!offered)
    return claim_by_look(c, out, err);
  const size_t before = out->n;
  int rc = claim_offered(c, out, err);
  /* Before the wait times out, query the store, unless the watch is known to be up to date. */
  if (rc == MSG_OK && out->n == before && c->wait->last && !c->wait->told)
    rc = claim_by_look(c, out, err);
  return rc;
}

/* Claims once, and sets the time of the next attempt. */
static int look_for_claim(claiming *c, msg_list *out, msg_err *err) {
  msg_use *u = c->use;
  msg_policies *policies = NULL;
  int64_t retry_ms = MSG_NEVER;
  if (u->slots)
    c->options.history->revision = msg_revision_now();
  int rc = msg_policies_for_claim(u->node, c->call, &policies, err);
  c->policies = policies;
  u->is_cut = false;
  if (rc == MSG_OK && msg_throttle_applies(policies, c->query->pattern)) {
    c->epoch = 0; /* Offers only wake this claim. They pass to other claims when it ends. */
    c->has_looked = false;
    rc = msg_throttle_claim(u, c->call, policies, c->query, out, &retry_ms, err);
  } else if (rc == MSG_OK) {
    rc = claim_unthrottled(c, out, err);
    retry_ms = c->wait->waits ? msg_bid_due(&c->bid) : MSG_NEVER;
  }
  msg_policies_release(policies);
  c->wait->look_ms = retry_ms;
  c->continues = false;
  return rc;
}

static int tick_and_look(claiming *c, msg_list *out, msg_err *err) {
  int rc = msg_scheduler_run(c->wait, err);
  if (rc != MSG_OK)
    return rc;
  msg_wait_mark(c->wait);
  rc = look_for_claim(c, out, err);
  msg_scheduler_note_jobs(c->wait, out);
  return rc;
}

/* One job or tick wakes all local waiters. Those that lose the race for the write lock do not queue
 * for it. They read again after a pause, and mostly find that nothing is left to do. */
static int look_without_queueing(claiming *c, msg_list *out, msg_err *err) {
  msg_session *session = c->call->session;
  const struct msg_transaction_ops *ops = &session->ops->transaction;
  const size_t before = out->n;
  if (!c->wait->entered || !ops->try_lock_only || c->call->aside || ops->blocks_writers(session))
    return tick_and_look(c, out, err);
  msg_patience backoff = msg_patience_of(TRY_LOCK_MS);
  for (;;) {
    ops->try_lock_only(session, true);
    int rc = tick_and_look(c, out, err);
    if (!ops->try_lock_only(session, false))
      return rc;
    c->use->node->scheduler.due_ms = 0; /* The write that failed may have been a tick. */
    if (out->n > before || (rc != MSG_OK && rc != MSG_BUSY))
      return rc;
    rc = msg_patience_wait(&backoff, msg_call_interrupted(c->call), "claim", err);
    if (rc != MSG_OK)
      return rc == MSG_BUSY ? tick_and_look(c, out, err) : rc;
  }
}

static int look_as_worker(claiming *c, msg_list *out, msg_err *err) {
  const char *pattern = msg_pattern_text(c->query->pattern);
  const size_t before = out->n;
  int rc = msg_serving_before_claim(c->use->node, c->call->session, pattern, err);
  if (rc != MSG_OK || (rc = look_without_queueing(c, out, err)) != MSG_OK || out->n == before)
    return rc;
  rc = msg_serving_after_claim(c->use->node, c->call->session, pattern, err);
  if (rc != MSG_OK)
    msg_list_truncate(out, before);
  return rc;
}

/* A local signal wakes every waiting claim, and together they would keep the winner from running.
 * A node whose last wakes brought nothing therefore lets the others go first. */
static void stagger(const claiming *c) {
  if (!msg_session_is_local(c->call->session) || c->wait->last ||
      msg_gate_read(c->use->node->changes) == c->wait->mark ||
      c->use->node->empty_wakes++ < STAGGER_AFTER_WAKES)
    return;
  msg_oid random = msg_oid_new();
  msg_clock_sleep_ms(1 + (int64_t)(msg_oid_hash(&random) % STAGGER_MAX_MS));
}

/* The size is chosen anew for each look, because a worker that has waited starts small again. */
static int look_with_size(claiming *c, msg_list *out, msg_err *err) {
  msg_claim_history *history = c->options.history;
  const size_t before = out->n, slots = c->options.slots;
  const int64_t began_us = slots ? msg_clock_mono_us() : 0;
  if (slots && history->idle_since_us)
    msg_claim_note_jobs(history, slots, 0, false, began_us);
  if (slots)
    c->query->count = msg_claim_size(history, slots, c->most);
  int rc = c->options.is_worker ? look_as_worker(c, out, err) : look_without_queueing(c, out, err);
  if (rc != MSG_OK || !slots)
    return rc;
  const int64_t now_us = msg_clock_mono_us();
  if (out->n > before && !msg_session_is_local(c->call->session))
    msg_claim_note_claim_time(history, now_us - began_us);
  msg_claim_note_jobs(history, slots, out->n - before, c->use->is_cut, now_us);
  return MSG_OK;
}

static int claim_until(claiming *c, msg_list *out, msg_err *err) {
  unsigned handoff_epoch = msg_handoff_epoch();
  const size_t before = out->n;
  int rc = MSG_OK;
  while (rc == MSG_OK) {
    rc = look_with_size(c, out, err);
    if (rc == MSG_OK && out->n == before) {
      rc = msg_handoff_claim(c->use, c->call, c->query, handoff_epoch, out, err);
      if (rc == MSG_LOCKED) {
        rc = MSG_OK;
        handoff_epoch = msg_handoff_epoch();
        c->epoch = 0;
        continue;
      }
    }
    if (rc == MSG_OK && out->n > before && c->call->channel) {
      rc = msg_channel_drop_acked(c->call->channel, c->call, out, before, err);
      if (rc == MSG_OK && out->n == before) {
        c->epoch = 0; /* Other jobs may be ready, so query the store again. */
        continue;
      }
    }
    if (rc == MSG_OK && out->n == before && c->options.on_empty)
      rc = c->options.on_empty(c->options.on_empty_arg, err);
    if (rc != MSG_OK || out->n > before)
      break;
    msg_scheduler_limit_sleep(c->wait);
    rc = msg_wait_again(c->wait, err);
    if (rc == MSG_OK)
      stagger(c);
  }
  if (out->n > before)
    c->use->node->empty_wakes = 0;
  return rc;
}

static int claim(claiming *c, msg_list *out, msg_err *err) {
  const size_t before = out->n;
  msg_claim *query = c->query;
  query->waits = c->wait->waits;
  /* Offers lack the payload, so a claim with a selector takes none and queries the store. */
  if (query->waits)
    msg_bid_open(&c->bid, c->use->node, query->pattern, query->selector.test ? 0 : query->count);
  c->continues = query->waits && msg_bid_continue(&c->bid, c->wait, &c->epoch, &c->continued_mark);
  c->has_looked = c->continues;
  int rc = claim_until(c, out, err);
  if (query->waits && rc == MSG_TIMEOUT && c->has_looked &&
      msg_store_has(c->use->node->store, MSG_CAP_SERVER))
    msg_bid_note_empty(&c->bid, c->wait, c->epoch);
  if (query->waits)
    msg_bid_close(&c->bid, out, before);
  if (rc == MSG_OK)
    msg_look_handed(c->use->node, out, before, MSG_STAT_CLAIMED);
  return rc;
}

static int check_claim(const msg_claim *query, const char *pattern, msg_err *err) {
  if (query->count == 0)
    return msg_err_set(err, MSG_INVALID, "claim on '%s': a count of 0: give 1 or more",
                       msg_show(pattern).s);
  if (query->lease_ms <= 0)
    return msg_err_set(err, MSG_INVALID,
                       "claim on '%s': a lease of %lld ms: give 1 or more, or 0 for the node's own",
                       msg_show(pattern).s, (long long)query->lease_ms);
  return MSG_OK;
}

int msg_node_claim(msg_node *node, msg_call *call, const char *pattern, size_t count,
                   int64_t lease_ms, int64_t wait_ms, const msg_claim_options *options,
                   msg_list *out, msg_err *err) {
  msg_use u;
  msg_wait w;
  msg_pattern *compiled = NULL;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  claiming c = {.use = &u, .call = call, .wait = &w, .most = count};
  if (options)
    c.options = *options;
  u.slots = c.options.slots;
  if (u.slots)
    count = msg_claim_size(c.options.history, u.slots, count);
  msg_claim query = {.count = count,
                     .selector = c.options.selector,
                     .lease_ms = lease_ms ? lease_ms : u.policy->settings.lease_ms,
                     .brief = c.options.brief};
  rc = check_claim(&query, pattern, err);
  if (rc == MSG_OK)
    rc = msg_pattern_new(pattern, &compiled, err);
  /* Only a claim that looks once can miss a job that another process has still to deliver. */
  if (rc == MSG_OK && wait_ms == 0 && !u.slots)
    rc = msg_barrier_wait(call->channel, call, (msg_operation){.kind = MSG_OPERATION_QUERY}, err);
  if (rc == MSG_OK)
    rc = msg_wait_begin(&w, &u, call, "claim", pattern, wait_ms, err);
  if (rc == MSG_OK) {
    query.pattern = compiled;
    c.query = &query;
    rc = claim(&c, out, err);
    msg_wait_end(&w);
  }
  if (rc == MSG_OK || rc == MSG_TIMEOUT)
    note_vain(node, compiled, rc == MSG_TIMEOUT);
  else
    msg_pattern_free(compiled);
  msg_use_end(&u);
  return rc;
}
