/* session.h - a session is one thread's handle on one queue. Its table holds the operations that
 * send, receive, claim and settle, and one nested table for each other role: s->ops->put(s, ...),
 * s->ops->admin.purge(s, ...). */
#ifndef MSG_STORE_SESSION_H
#define MSG_STORE_SESSION_H

#include "store/admin.h"
#include "store/counters.h"
#include "store/feed.h"
#include "store/flow.h"
#include "store/history.h"
#include "store/membership.h"
#include "store/records.h"
#include "store/steps.h"
#include "store/transaction.h"

struct msg_session_ops {
  void (*session_close)(msg_session *);
  /** Refuse a message, or the reason of a reject, that the store could not keep. These do no I/O.
   *  Only with MSG_CAP_SERVER. Errors: MSG_INVALID, MSG_TOOBIG, MSG_NOMEM. */
  int (*validate)(msg_session *, const msg_message *, msg_err *);
  int (*validate_reason)(msg_session *, const char *reason, msg_err *);
  /** Refuse a new subscription whose jobs the store could not make. Only with MSG_CAP_SERVER.
   *  Errors: MSG_UNSUPPORTED, MSG_INVALID. */
  int (*check_subscription)(msg_session *, const char *name, msg_err *);
  /** Make the jobs of events that other clients have stored without them. *due_ms receives the
   *  monotonic time for the next call, or MSG_NEVER if the queue has no subscriptions. The error
   *  must not be NULL. Only with MSG_CAP_SERVER. */
  int (*copy_events)(msg_session *, int64_t *due_ms, msg_err *);
  /** All or nothing, atomic, in order; durable on return (within a host transaction: with it).
   *  n > 0. An added broadcast also gives each matching subscription a job (subscriptions.h).
   *  Errors: MSG_EXISTS a given id is taken (text names it). */
  int (*put)(msg_session *, const msg_actor *, msg_put *items, size_t n, msg_err *);
  /** Set `existed`, `id` and `claimed` as `put` would, but add nothing. The message has a key and
   *  does not replace. A store with MSG_CAP_HOST_TXN takes the write lock, so the answer holds
   *  until the host's transaction ends. */
  int (*find_duplicate)(msg_session *, msg_put *item, msg_err *);
  /** The message itself, MSG_NOTFOUND if gone. */
  int (*get)(msg_session *, const msg_oid *id, msg_message *out, msg_err *);
  /** Broadcasts of others, and directs and answers to the node, also those it sent itself: not
   *  yet seen by it, due, not expired, in delivery order. Appends to *out. Marks nothing. No
   *  rows: MSG_OK with nothing appended. */
  int (*unseen)(msg_session *, const msg_actor *, const msg_unseen *, msg_list *out, msg_err *);
  /** Mark what `unseen` gave, all or none. won[i]: it is this caller's to hand out (false: another
   *  thread of the same node was faster, or it is gone or expired meanwhile). Without
   *  MSG_CAP_HOST_TXN the marks become durable behind it: another process that has the node's id
   *  may win the same. */
  int (*seen)(msg_session *, const msg_actor *, const msg_list *, bool *won, msg_err *);
  /** The same, without I/O, for what came lately, pushed or given by `unseen`, and was handed to
   *  nobody of this process: it is taken for granted that it is still there. Only with
   *  MSG_CAP_SEEN_SOON. Errors: MSG_UNSUPPORTED: nothing is done, `seen` does it. */
  int (*seen_soon)(msg_session *, const msg_actor *, const msg_list *, bool *won, msg_err *);
  /** Which of those that were pushed or given by `unseen` would `seen` win? Needs their ids alone,
   *  marks nothing. Only with MSG_CAP_SEEN_SOON. */
  int (*still_unseen)(msg_session *, const msg_actor *, const msg_list *, bool *still, msg_err *);

  /** Lease up to count ready messages in delivery order; appends them with owner, token, attempts,
   *  since, until. One winner each. None ready: MSG_OK with nothing appended. Those over
   *  max_attempts go dead instead. */
  int (*claim)(msg_session *, const msg_actor *, const msg_claim *, msg_list *out, msg_err *);
  /** Could a claim have something now? Reads only. */
  int (*claimable)(msg_session *, const msg_actor *, const msg_claim *, bool *out, msg_err *);
  /** Find the priority of the first job that a claim would consider now. Like a claim, this first
   *  returns due jobs to the queue, but it neither leases a job nor applies max_attempts.
   *  Errors: MSG_NOTFOUND, without a text, if no job is ready. */
  int (*peek)(msg_session *, const msg_actor *, const msg_claim *, int64_t *priority, msg_err *);
  /** All items in one batch; an item that is not theirs is done = false and changes nothing. ACK
   *  removes. RELEASE keeps attempts. The ids must be distinct. */
  int (*settle)(msg_session *, const msg_actor *, const msg_settle *, msg_settle_item *items,
                size_t n, msg_err *);

  /** The next time at which something changes without a commit (a delay, a lease or a life ends),
   *  MSG_NEVER if none. Reads only. */
  int (*deadline)(msg_session *, int64_t *at_ms, msg_err *);

  struct msg_transaction_ops transaction;
  struct msg_membership_ops membership;
  struct msg_admin_ops admin;
  struct msg_counter_ops counters;
  struct msg_record_ops records;
  struct msg_flow_ops flow;
  struct msg_history_ops history;
  struct msg_step_ops steps;
  struct msg_feed_ops feed;
};

/* The first member of an adapter's session object. */
struct msg_session {
  const struct msg_session_ops *ops;
  const struct msg_store *store; /* Its capabilities say which of the operations exist. */
  /* The engine sets these two for a host's session on a server. See msg_health_check. */
  bool (*holds_write_lock)(const void *caller);
  const void *caller;
  bool is_optional;     /* While the engine sets this, the caller can do without the server. */
  bool checks_commit;   /* While the engine sets this, write_timeout_ms applies to reads too. */
  bool repeats_timeout; /* The engine sets this while it repeats a delivery that has timed out. */
  /* While the engine sets this, the marks of `seen` and `seen_soon` wait for `end_hold`. */
  const msg_oid *hold;
};

/** Returns whether the session's caller holds a write lock of the host. NULL is allowed. */
static inline bool msg_session_holds_write_lock(const msg_session *s) {
  return s && s->holds_write_lock && s->holds_write_lock(s->caller);
}

#endif
