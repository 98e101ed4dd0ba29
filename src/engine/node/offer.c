#include "engine/node/offer.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"

/* The process with the first turn takes a new job within this time, unless it is busy. */
#define MARK_MS 60
/* A node that keeps finding its offers taken waits longer for its turn. It adds a multiple of the
 * usual wait, within these two limits. */
#define EXTRA_TURNS_MAX 3
#define EXTRA_MS_MAX    1000
/* A call continues a wait that has ended at most this long ago. */
#define CONTINUE_GAP_MS 500
/* It must also last this long, so that the watch can report what was sent just before it. */
#define CONTINUE_MIN_MS 200

void msg_bid_open(msg_bid *b, msg_node *node, const msg_pattern *pattern, size_t count) {
  *b = (msg_bid){.node = node, .pattern = pattern};
  b->most = count < MSG_OFFERS_MAX ? count : MSG_OFFERS_MAX;
  msg_mutex_lock(node->mtx);
  b->next = node->bids;
  node->bids = b;
  msg_mutex_unlock(node->mtx);
}

void msg_bid_close(msg_bid *b, const msg_list *got, size_t from) {
  msg_node *node = b->node;
  msg_mutex_lock(node->mtx);
  msg_bid **link = &node->bids;
  while (*link != b)
    link = &(*link)->next;
  *link = b->next;
  msg_mutex_unlock(node->mtx);
  for (size_t i = 0; i < b->n; i++) {
    if (!msg_list_has(got, from, &b->at[i].parcel->message.id))
      msg_offer(node->store, b->at[i], true);
    msg_parcel_unref(b->at[i].parcel);
  }
  msg_free(b->at);
}

void msg_bid_note_empty(msg_bid *b, const msg_wait *w, uint32_t epoch) {
  msg_node *node = b->node;
  msg_mutex_lock(node->mtx);
  msg_pattern *old = node->empty_wait.pattern;
  node->empty_wait = (struct msg_empty_wait){.pattern = msg_pattern_ref(b->pattern),
                                             .is_current = w->is_watched && b->most > 0 && !b->look,
                                             .epoch = epoch,
                                             .mark = w->mark,
                                             .since_ms = w->since_ms,
                                             .told_ms = w->told_ms,
                                             .ended_ms = msg_clock_mono_ms()};
  msg_mutex_unlock(node->mtx);
  msg_pattern_free(old);
}

bool msg_bid_continue(msg_bid *b, msg_wait *w, uint32_t *epoch, uint32_t *mark) {
  msg_mutex_lock(b->node->mtx);
  struct msg_empty_wait *last = &b->node->empty_wait;
  const bool continues = last->is_current && w->begin_ms - last->ended_ms <= CONTINUE_GAP_MS &&
                         w->deadline_ms - w->begin_ms >= CONTINUE_MIN_MS &&
                         strcmp(msg_pattern_text(last->pattern), msg_pattern_text(b->pattern)) == 0;
  if (continues) {
    *epoch = last->epoch;
    *mark = last->mark;
    w->since_ms = last->since_ms;
    w->told_ms = last->told_ms;
  }
  last->is_current = false;
  msg_mutex_unlock(b->node->mtx);
  return continues;
}

bool msg_bid_look(msg_bid *b) {
  msg_mutex_lock(b->node->mtx);
  bool look = b->look;
  b->look = false;
  msg_mutex_unlock(b->node->mtx);
  return look;
}

static int64_t due_locked(const msg_bid *b, size_t i) {
  int64_t extra_ms = b->at[i].turn_ms * b->node->extra_turns;
  return b->at[i].came_ms + b->at[i].turn_ms + (extra_ms < EXTRA_MS_MAX ? extra_ms : EXTRA_MS_MAX);
}

int64_t msg_bid_due(msg_bid *b) {
  int64_t at_ms = MSG_NEVER;
  msg_mutex_lock(b->node->mtx);
  for (size_t i = 0; i < b->n; i++)
    at_ms = due_locked(b, i) < at_ms ? due_locked(b, i) : at_ms;
  msg_mutex_unlock(b->node->mtx);
  return at_ms;
}

/* Offers that precede a due one are included, so that a lone worker keeps the order. */
static size_t count_to_check_locked(const msg_bid *b, int64_t now_ms) {
  size_t n = b->n;
  while (n > 0 && due_locked(b, n - 1) > now_ms)
    n--;
  if (n == 0)
    return 0;
  const int64_t priority = b->at[n - 1].parcel->message.priority;
  for (size_t i = n; i < b->n; i++)
    if (b->at[i].came_ms + MARK_MS <= now_ms || b->at[i].parcel->message.priority < priority)
      n = i + 1;
  return n;
}

size_t msg_bid_list(msg_bid *b, int64_t now_ms, msg_oid ids[MSG_OFFERS_MAX],
                    const char *topics[MSG_OFFERS_MAX], bool *likely_free) {
  msg_mutex_lock(b->node->mtx);
  size_t n = count_to_check_locked(b, now_ms);
  *likely_free = n <= b->most;
  for (size_t i = 0; i < n; i++) {
    ids[i] = b->at[i].parcel->message.id;
    topics[i] = b->at[i].parcel->message.topic;
    *likely_free = *likely_free && b->at[i].turn_ms == 0;
  }
  msg_mutex_unlock(b->node->mtx);
  return n;
}

size_t msg_bid_count_fitting(msg_bid *b, size_t n, msg_claim_batch batch) {
  size_t i = 0;
  msg_mutex_lock(b->node->mtx);
  for (; i < n; i++) {
    const enum msg_claim_sharing sharing =
        msg_claim_batch_sharing(&batch, &b->at[i].parcel->message);
    if (!msg_claim_batch_add(&batch, sharing, b->at[i].bytes))
      break;
  }
  msg_mutex_unlock(b->node->mtx);
  return i;
}

void msg_bid_tried(msg_bid *b, size_t n, bool won) {
  msg_node *node = b->node;
  bool had_first_turn = false;
  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < n; i++)
    had_first_turn = had_first_turn || b->at[i].turn_ms == 0;
  if (!had_first_turn)
    node->extra_turns = won ? 0 : node->extra_turns + (node->extra_turns < EXTRA_TURNS_MAX);
  if (!won) {
    for (size_t i = 0; i < n; i++)
      msg_parcel_unref(b->at[i].parcel);
    b->n -= n;
    memmove(b->at, b->at + n, b->n * sizeof *b->at);
  }
  msg_mutex_unlock(node->mtx);
}

/* --- offering ------------------------------------------------------------------------------ */

typedef struct offering {
  struct msg_offer offer;
  bool overfills; /* No claim has room, so one gets more offers than it wants jobs. */
  bool wakes, taken;
} offering;

static bool wants_locked(const msg_node *node, const msg_bid *b, const msg_message *m) {
  return msg_pattern_match(b->pattern, m->topic) &&
         (m->recipient_count == 0 || msg_message_has_recipient(m, node->id));
}

static bool put_locked(msg_bid *b, const offering *o) {
  size_t limit = o->overfills && b->most > 0 ? MSG_OFFERS_MAX : b->most;
  if (b->n >= limit || msg_grow(&b->at, &b->cap, b->n + 1, sizeof *b->at) != MSG_OK)
    return false;
  msg_parcel_ref(o->offer.parcel);
  b->at[b->n++] = o->offer;
  return true;
}

/* Whoever has no room for it looks for itself: what it has may be another's. */
static void offer_to(msg_node *node, void *arg) {
  offering *o = arg;
  bool rings = false;
  if (o->taken)
    return;
  msg_mutex_lock(node->mtx);
  struct msg_empty_wait *last = &node->empty_wait;
  if (last->is_current && msg_pattern_match(last->pattern, o->offer.parcel->message.topic))
    last->is_current = false;
  for (msg_bid *b = node->bids; b && !o->taken; b = b->next) {
    if (!wants_locked(node, b, &o->offer.parcel->message))
      continue;
    o->taken = put_locked(b, o);
    b->look = b->look || (!o->taken && (o->overfills || b->most == 0));
    rings = rings || o->taken || b->look;
  }
  node->inbox.rung = node->inbox.rung || (rings && !o->wakes);
  msg_mutex_unlock(node->mtx);
  if (rings && o->wakes)
    msg_gate_move(node->changes);
}

void msg_offer(msg_store *store, struct msg_offer offer, bool wakes) {
  offering o = {.offer = offer, .wakes = wakes};
  msg_nodes_each(store, offer_to, &o);
  o.overfills = true;
  if (!o.taken)
    msg_nodes_each(store, offer_to, &o);
}
