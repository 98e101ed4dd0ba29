/* node_int.h - a node's inside, for the files of engine/.
 *
 * Lock order: registry (msg_global_lock) > cursor > node. Nobody holds one across a store call, the
 * interrupt probe, or a join. */
#ifndef MSG_ENGINE_NODE_INT_H
#define MSG_ENGINE_NODE_INT_H

#include <stdatomic.h>

#include "base/patience.h"
#include "base/thread.h"
#include "engine/node/audience.h"
#include "engine/node/claims.h"
#include "engine/node/cursor.h"
#include "engine/node/inbox.h"
#include "engine/node/match.h"
#include "engine/node/node.h"
#include "engine/node/policies.h"
#include "engine/node/recent.h"
#include "engine/node/serving.h"

/* A node's settings at one moment. The calls under way share them, so a change makes a copy. */
typedef struct msg_policy {
  int refs; /* The node's mutex guards this. */
  msg_settings settings;
} msg_policy;

#define MSG_VAIN_MAX 64

/* A pattern that is known to be registered in the store. */
typedef struct msg_listening {
  msg_pattern *pattern;
  msg_looked looked;
  int64_t since_ms; /* monotonic: what was durable before may have come before the listener */
} msg_listening;

/* A node remembers only when to read the schedules again. */
typedef struct msg_scheduler {
  _Atomic int64_t due_ms; /* Monotonic. */
  atomic_uint generation;
  atomic_bool unused; /* The last read found no schedule. */
  atomic_bool copies; /* The node knows that its queue has subscriptions (copier.h). */
} msg_scheduler;

/* A node's latest counts of limited topics, for flow/admission.c. */
typedef struct msg_estimates {
  struct msg_estimate *at;
  size_t n, cap;
} msg_estimates;

struct msg_node {
  /* immutable after open */
  msg_store *store;
  msg_cursor *cursor; /* of the store; the node's reference to the store keeps it */
  char *id, *queue;
  bool automatic;
  int process; /* msg_fork_generation() of the process that opened it */
  int64_t opened_at_ms;
  msg_policy_cache *policies;
  msg_mutex *mtx;
  msg_cond *idle;    /* calls has become 0 */
  msg_gate *changes; /* its waits sleep on it; the cursor moves it, too */

  /* shared: guarded by the registry's lock */
  msg_node *next;
  int refs;

  /* shared: atomic */
  atomic_bool shut;
  atomic_bool may_be_listed; /* It has announced itself, and no withdrawal is known to be final. */
  /* The node has seen `policies` while they were fresh. Until then it never falls back on them. */
  atomic_bool has_policies;
  atomic_uint empty_wakes; /* Local claims were woken this often since one last got a job. */
  _Atomic int64_t stats[MSG_STAT_COUNT];
  msg_scheduler scheduler;

  /* shared: guarded by mtx */
  int calls;    /* calls under way */
  int attached; /* connections attached through this node */
  msg_policy *policy;
  msg_listening *listens;
  size_t listen_count, listen_cap;
  msg_match_cache matches;
  msg_oid *reserved; /* requests that wait for their answers */
  size_t reserved_count, reserved_cap;
  bool reserved_looked; /* a look left their answers alone */
  msg_looked looked;    /* for everything listened to */
  msg_inbox inbox;      /* filled while somebody looks */
  int looks;
  int64_t looked_ms;      /* monotonic: the end of the last */
  msg_cond *looked_on;    /* a look at the store is over */
  uint64_t puts;          /* by this process, which the node is to get */
  struct msg_bid *bids;   /* claims that wait: offer.h */
  struct msg_empty_wait { /* The last waiting claim has found nothing. See offer.h. */
    msg_pattern *pattern;
    bool is_current;      /* No job has been offered since then. */
    uint32_t epoch, mark; /* The cursor and `changes` had these values at its last look. */
    int64_t since_ms, told_ms, ended_ms; /* These times are monotonic. */
  } empty_wait;
  int extra_turns; /* This delays the offers for which other processes go first. See offer.c. */
  msg_pattern *vain[MSG_VAIN_MAX]; /* claims that found nothing, oldest first */
  size_t vain_count;
  msg_recent recent;
  msg_claims claims; /* empty if automatic: no other process has that name */
  msg_audience audience;
  msg_estimates estimates;
  msg_serving serving;
};

/* ---- calls ---- */

/* One call on a node, from the check at its entry to its end. Owner: the calling thread. */
typedef struct msg_use {
  msg_node *node;
  msg_policy *policy; /* in force at the last begin or refresh */
  msg_actor actor;
  size_t slots; /* Only a claim sets and reads this; see msg_retry_claim. */
  bool is_cut;  /* The claim may take no further job, although more may be ready. */
} msg_use;

/** Errors: MSG_FORKED, MSG_MISUSE closed. */
int msg_use_begin(msg_use *u, msg_node *node, msg_err *err);
/** Take over a changed policy. */
void msg_use_refresh(msg_use *u);
void msg_use_end(msg_use *u);
/** MSG_OK, or MSG_FORKED when another process opened the node. */
int msg_node_check(const msg_node *node, msg_err *err);

/** Run a verb on a session, and count it. */
#define MSG_STORE(use, session, verb, ...)                                                         \
  (msg_node_count((use)->node, MSG_STAT_STORE_CALLS, 1), (session)->ops->verb(session, __VA_ARGS__))

/** Reads a message like the operation `get`, but need not download its payload. A job that only a
 *  Java node's lock holds may count as ready. Errors: MSG_NOTFOUND. */
static inline int msg_use_get_header(msg_use *u, msg_session *session, const msg_oid *id,
                                     msg_message *out, msg_err *err) {
  if (msg_session_is_local(session))
    return MSG_STORE(u, session, get, id, out, err);
  msg_filter filter;
  msg_filter_init(&filter);
  filter.bare = filter.ignores_locks = true;
  filter.unused = MSG_FIELDS_PAYLOAD;
  msg_node_count(u->node, MSG_STAT_STORE_CALLS, 1);
  int rc = msg_find_by_id(session, filter, id, out, err);
  if (rc != MSG_OK || (out->state != MSG_STATE_PROCESSED && out->state != MSG_STATE_EXPIRED))
    return rc;
  msg_message_clear(out); /* Only its lock shows that a Java node is still running this job. */
  return MSG_STORE(u, session, get, id, out, err);
}

/** Returns the batch of a worker's claim that has these jobs so far. */
static inline msg_claim_batch msg_use_claim_batch(const msg_use *u, const msg_policies *set,
                                                  const msg_list *jobs) {
  msg_claim_batch batch = {u->slots, set, u->actor.settings->max_attempts, .limit = SIZE_MAX};
  for (size_t i = 0; i < jobs->n; i++)
    msg_claim_batch_add_job(&batch, &jobs->at[i]);
  return batch;
}

/** Where a call may look and listen without touching the host's transaction. */
static inline msg_session *msg_call_looks(const msg_call *call) {
  return call->aside ? call->aside : call->session;
}

/* ---- waiting: wait.c ---- */

/* One wait: mark, look, and (nothing there) again, until that does not say MSG_OK. */
typedef struct msg_wait {
  msg_use *use;
  msg_call *call;
  const char *verb, *topic;  /* for texts */
  bool waits, last, entered; /* time-out above 0; the deadline is over; counted as a waiter */
  bool told;                 /* at the last look: what was there when the wait began was pushed */
  bool is_watched;           /* A watch was running during the last sleep. */
  int64_t begin_ms;          /* monotonic, as the next */
  int64_t since_ms;          /* This is earlier than begin_ms if the call continues another wait. */
  int64_t told_ms;           /* The watch is known to have reported everything from before this. */
  int64_t deadline_ms;
  uint32_t mark;
  int64_t look_ms;   /* monotonic: the next sleep ends at the latest */
  int64_t intake_ms; /* monotonic: when the intake table is read again */
  msg_patience lock_backoff;
} msg_wait;

/** Probes for interruption. Errors: MSG_INVALID negative time-out, MSG_INTERRUPTED,
 *  MSG_SHUTDOWN. */
int msg_wait_begin(msg_wait *w, msg_use *use, msg_call *call, const char *verb, const char *topic,
                   int64_t timeout_ms, msg_err *err);
/** Errors: MSG_INTERRUPTED, MSG_SHUTDOWN. */
int msg_wait_probe(const msg_wait *w, msg_err *err);
/** Before each look. */
void msg_wait_mark(msg_wait *w);
/** After a look that found nothing: sleep until another may find more; the policy is fresh then.
 *  Errors: MSG_TIMEOUT, MSG_MISUSE (blind), MSG_INTERRUPTED, MSG_SHUTDOWN, MSG_UNAVAILABLE. */
int msg_wait_again(msg_wait *w, msg_err *err);
/** Pauses after a step has failed with MSG_BUSY, so that the step can be repeated.
 *  Errors: MSG_BUSY, which leaves *err alone, after the deadline or inside a transaction;
 *  MSG_TIMEOUT after msg_wake; MSG_INTERRUPTED; MSG_SHUTDOWN. */
int msg_wait_for_lock(msg_wait *w, msg_err *err);
/** Tells whether the call uses a local file, and holds nothing that another writer waits for. */
bool msg_wait_may_outlast_lock(const msg_wait *w);
void msg_wait_end(msg_wait *w);
/** What a blind call gets. Returns MSG_MISUSE. */
int msg_wait_blind(const char *verb, const char *topic, msg_err *err);

/* ---- looking: look.c ---- */

/* One call that looks again and again for the same: at the store, then, while nothing was lost, at
 * what is pushed. */
typedef struct msg_look {
  msg_use *use;
  msg_call *call;
  bool goes_on; /* what others of the node found and left, and what was pushed, is as good */
  bool skips_answers;
  bool marks_at_once; /* A rollback of the host does not give back what this look takes. */
  bool owes;  /* but this process has put something since, which the store has in any case */
  bool asked; /* the store, since this was cleared */
  msg_looked looked;
  msg_matches *matches;  /* Broadcasts that these refuse are marked, but not handed out. */
  size_t skipped;        /* Counts those broadcasts. */
  int64_t skipped_at_ms; /* The delivery time of the last one. */
} msg_look;

/** Without memory of an earlier one: the first look is at the store. */
void msg_look_begin(msg_look *l, msg_use *u, msg_call *call);
/** Nothing that it looks for can have come before now. */
void msg_look_news(msg_look *l);
/** Take up to query->max of what the node may be handed, marking it seen; appends to *out. Finding
 *  nothing is MSG_OK. If l->skipped has grown, more messages may be waiting. */
int msg_look_take(msg_look *l, const msg_unseen *query, msg_list *out, msg_err *err);
void msg_look_end(msg_look *l);

/** Messages from index `from` on are about to reach the caller: remember and count them. */
void msg_look_handed(msg_node *node, const msg_list *out, size_t from, enum msg_stat stat);

/* ---- what comes: deliver.c ---- */

/** To every node that wants it; an exclusive one to a claim that waits. Owns: event->message, which
 *  is emptied. False: no memory, everybody shall look at the store. Thread: the cursor's. */
bool msg_deliver(msg_store *store, msg_event *event);
/** Wake the waits of the nodes that got something. */
void msg_deliver_ring(msg_store *store);
/** How many messages an inbox holds. */
size_t msg_look_inbox_max(const msg_policy *policy);
/** This process stored the unit: a later call finds its sends, told by the watch or not. */
void msg_deliver_put(msg_store *store, msg_unit *unit);
/** Some of the store's messages were removed or changed by this process. */
void msg_deliver_doubt(msg_store *store);

/* ---- stores: registry.c ---- */

/** The cursor of a registered store, with one more reference to the store. NULL: not registered, or
 *  by another process. */
msg_cursor *msg_registry_cursor(msg_store *store);
/** Moves a store from one fork generation to another. The caller holds the global lock. */
void msg_registry_inherit_locked(const msg_store *store, int parent, int child);

/* ---- nodes: node.c ---- */

/** Every open node of a store in this process, under the registry's lock: `fn` must not block. */
void msg_nodes_each(const msg_store *store, void (*fn)(msg_node *node, void *arg), void *arg);

/* ---- requests under way: reserve.c ---- */

int msg_reserve_add(msg_node *node, const msg_oid *request, msg_err *err);
void msg_reserve_drop(msg_node *node, const msg_oid *request);
/** Is it an answer to a request that waits? The node's mutex is held. */
bool msg_reserve_has_locked(const msg_node *node, const msg_message *m);
/** The same for who has looked and leaves it alone: the waits look again when the request ends. */
bool msg_reserve_leaves_locked(msg_node *node, const msg_message *m);
/** Such answers go from the list. */
void msg_reserve_leave(msg_node *node, msg_list *found);
/** A copy of what is reserved (msg_free). Errors: MSG_NOMEM. */
int msg_reserve_copy(msg_node *node, msg_oid **out, size_t *n, msg_err *err);

/* ---- sending: send.c ---- */

/** Put one filled message by `session`, one of the call's; *id is the one in the store. */
int msg_send_one(msg_use *u, const msg_call *call, msg_session *session, const msg_message *m,
                 msg_oid *id, msg_err *err);
/** Does what msg_node_reply does, for a request that the caller has already. */
int msg_send_answer(msg_use *u, const msg_call *call, msg_message *request, const msg_value *value,
                    const msg_options *options, msg_oid *id, msg_err *err);

#endif
