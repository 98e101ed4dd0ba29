/* deliver.c - puts what a store's watch pushes into the inboxes of this process's nodes. */
#include <string.h>

#include "base/clock.h"
#include "engine/node/offer.h"

#define INBOX_WINDOWS 100
#define INBOX_MAX     10000

size_t msg_look_inbox_max(const msg_policy *policy) {
  int64_t window = policy->settings.window_size;
  return window < INBOX_MAX / INBOX_WINDOWS ? (size_t)window * INBOX_WINDOWS : INBOX_MAX;
}

/* So long after the last look, what comes is kept for the next. */
#define KEPT_MS 5000
/* So long the word of a message may come behind a look that gave it. */
#define LATE_MS 60000

enum whose { OTHERS, OURS, UNSURE };

/* UNSURE: it may be from before the node began to listen, which the store can tell. */
static enum whose whose_locked(const msg_node *node, const msg_message *m, int64_t told_ms) {
  enum whose whose = OTHERS;
  if (m->recipient_count > 0)
    return msg_message_has_recipient(m, node->id) ? OURS : OTHERS;
  if (m->sender && strcmp(m->sender, node->id) == 0)
    return OTHERS;
  if (msg_reserve_has_locked(node, m))
    return OURS;
  for (size_t i = 0; i < node->listen_count && whose != OURS; i++)
    if (msg_pattern_match(node->listens[i].pattern, m->topic))
      whose = told_ms > node->listens[i].since_ms ? OURS : UNSURE;
  return whose;
}

static bool looks_locked(const msg_node *node) {
  return node->looks > 0 ||
         (node->looked_ms != 0 && msg_clock_mono_ms() - node->looked_ms < KEPT_MS);
}

/* A look at the store was faster than the word of it, by so much that its mark is written. */
static bool is_late_locked(const msg_node *node, const msg_oid *id) {
  return node->inbox.scanned_ms != 0 && msg_clock_mono_ms() - node->inbox.scanned_ms < LATE_MS &&
         msg_recent_has(&node->recent, id);
}

static void deliver_to(msg_node *node, void *arg) {
  msg_parcel *parcel = arg;
  msg_mutex_lock(node->mtx);
  const msg_message *m = &parcel->message;
  enum whose whose = whose_locked(node, m, parcel->told_ms);
  if (whose == OURS && is_late_locked(node, &m->id))
    whose = OTHERS;
  if (whose == OURS && looks_locked(node))
    msg_inbox_push(&node->inbox, parcel, msg_look_inbox_max(node->policy));
  else if (whose != OTHERS)
    msg_inbox_lose(&node->inbox);
  msg_mutex_unlock(node->mtx);
}

bool msg_deliver(msg_store *store, msg_event *event) {
  msg_parcel *parcel = msg_parcel_new(&event->message, event->told_ms);
  if (!parcel)
    return false;
  if (parcel->message.exclusive)
    msg_offer(store, (struct msg_offer){parcel, msg_clock_mono_ms(), event->turn_ms, event->bytes},
              false);
  else
    msg_nodes_each(store, deliver_to, parcel);
  msg_parcel_unref(parcel);
  return true;
}

static void note_put(msg_node *node, void *arg) {
  const msg_unit *unit = arg;
  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < unit->put_count; i++)
    if (!unit->puts[i].message->exclusive && whose_locked(node, unit->puts[i].message, 0) != OTHERS)
      node->puts++;
  msg_mutex_unlock(node->mtx);
}

void msg_deliver_put(msg_store *store, msg_unit *unit) {
  if (msg_store_has(store, MSG_CAP_PUSH))
    msg_nodes_each(store, note_put, unit);
}

static void doubt(msg_node *node, void *arg) {
  (void)arg;
  msg_mutex_lock(node->mtx);
  msg_inbox_doubt(&node->inbox);
  msg_mutex_unlock(node->mtx);
}

void msg_deliver_doubt(msg_store *store) {
  if (msg_store_has(store, MSG_CAP_PUSH))
    msg_nodes_each(store, doubt, NULL);
}

static void ring(msg_node *node, void *arg) {
  (void)arg;
  msg_mutex_lock(node->mtx);
  bool rung = node->inbox.rung;
  node->inbox.rung = false;
  msg_mutex_unlock(node->mtx);
  if (rung)
    msg_gate_move(node->changes);
}

void msg_deliver_ring(msg_store *store) {
  msg_nodes_each(store, ring, NULL);
}
