/* offer.h - exclusive messages that a store's watch pushed. Each is offered to one claim that waits
 * in this process, so that the others need not even look; it starts with them, and what it leaves
 * goes to the next. Private to engine/.
 *
 * Every process hears of every job, and the store tells each one when its turn is. An offer that
 * had to wait for its turn has mostly been taken by then. Such offers are therefore collected, and
 * when the first of them is due, one query checks them all.
 *
 * Workers wait in short calls, between which they handle signals. A call that directly follows an
 * empty one continues that wait, without asking the store first. Any offer in between prevents
 * that, because no claim was there to take it. */
#ifndef MSG_ENGINE_OFFER_H
#define MSG_ENGINE_OFFER_H

#include "engine/node/node_int.h"

#define MSG_OFFERS_MAX 100

struct msg_offer {
  msg_parcel *parcel;
  int64_t came_ms; /* monotonic */
  int64_t turn_ms; /* Other processes go first for this long. */
  size_t bytes;    /* The job has this size with its payload, which the parcel lacks. */
};

/* A waiting claim. Owner: its caller, on whose stack it is; guarded by the node's mutex from open
 * to close. */
typedef struct msg_bid {
  struct msg_bid *next;
  msg_node *node;
  const msg_pattern *pattern;
  size_t most; /* The claim wants this many jobs. It gets more offers if no claim has room. */
  struct msg_offer *at;
  size_t n, cap;
  bool look; /* there was one more: only a look at the store tells */
} msg_bid;

/** Before the first look at the store. Args: pattern outlives the bid. */
void msg_bid_open(msg_bid *b, msg_node *node, const msg_pattern *pattern, size_t count);
/** What was not taken is offered to others. `got`: what was claimed meanwhile. */
void msg_bid_close(msg_bid *b, const msg_list *got, size_t from);
/** Notes, before msg_bid_close, that the claim has ended without a job. `epoch` is that of its
 *  last look at the store. */
void msg_bid_note_empty(msg_bid *b, const msg_wait *w, uint32_t epoch);
/** Call this after msg_bid_open. If the wait continues the last one, this returns true, and sets
 *  *epoch, *mark and what `w` knows of the watch to the values of that one. */
bool msg_bid_continue(msg_bid *b, msg_wait *w, uint32_t *epoch, uint32_t *mark);
/** Must the claim look at the store? Asked once: then it does. */
bool msg_bid_look(msg_bid *b);
/** When the first offer is due, MSG_NEVER if there is none. Monotonic. */
int64_t msg_bid_due(msg_bid *b);
/** Copy the ids of the first offers, among them all that are due, and return their number, or 0 if
 *  none is due. *likely_free tells that the claim has the first turn for each of them, and wants
 *  them all. The topics are borrowed until msg_bid_tried. */
size_t msg_bid_list(msg_bid *b, int64_t now_ms, msg_oid ids[MSG_OFFERS_MAX],
                    const char *topics[MSG_OFFERS_MAX], bool *likely_free);
/** Return how many of the first `n` offers fit into the batch. */
size_t msg_bid_count_fitting(msg_bid *b, size_t n, msg_claim_batch batch);
/** Report whether the claim has won any of the first `n` offers. If not, they are dropped. */
void msg_bid_tried(msg_bid *b, size_t n, bool won);

/** Offer one of the store's messages. Without `wakes`, the claim sleeps until msg_deliver_ring, so
 *  that it sees all jobs that arrived together. Owns nothing. Thread: any, no lock held. */
void msg_offer(msg_store *store, struct msg_offer offer, bool wakes);

#endif
