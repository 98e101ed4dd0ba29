/* store.h - the port: what a message store can do, in the domain's verbs. One contract suite
 * (tests/contract) runs against every adapter and is the definition.
 *
 * A msg_store is a thread-safe factory for one place (a file, a cluster). A msg_session is one
 * thread's handle on one queue of it. A msg_watch is one cursor thread's. Outs are written only on
 * MSG_OK. Times are ms since the epoch, judged by the store's clock. Texts handed in are borrowed
 * for the call; texts handed out are the caller's. */
#ifndef MSG_STORE_STORE_H
#define MSG_STORE_STORE_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "store/session.h"
#include "store/types.h"
#include "store/watch.h"

typedef struct msg_store msg_store;
typedef struct msg_health msg_health;
/* A host's connection, lent: only ext/ and the adapter know its inside. */
typedef struct msg_host msg_host;

/* What an adapter can do beyond the required verbs. */
enum {
  MSG_CAP_HOST_TXN = 1u << 0, /* verbs join the host's transaction */
  /* watch events may carry the message. Then between two other events every message that is put
   * for a node of this process, or exclusive of a claim that waits, and is ready at once, is told
   * by one of its own; and `unseen` shows only what is durable */
  MSG_CAP_PUSH = 1u << 1,
  /* watch_open works; else waiters look every poll_pause_ms and at the next deadline */
  MSG_CAP_WATCH = 1u << 2,
  MSG_CAP_OWN = 1u << 3, /* session_open works without a lent host */
  /* the watch keeps participants alive and sweeps: it runs while a node is announced, whether
   * anybody waits or not */
  MSG_CAP_TEND = 1u << 4,
  /* `put` and `apply` are all or nothing, also beside others; else what was done before a failure
   * may stay */
  MSG_CAP_WHOLE = 1u << 5,
  /* The store is a server. It has connect, has_unwritten, validate, validate_reason,
   * check_subscription, copy_events, admin.warning, watch_split, and unanswered, join and
   * layout_warning in membership. */
  MSG_CAP_SERVER = 1u << 6,
  MSG_CAP_SEEN_SOON = 1u << 7,     /* Its sessions have seen_soon and still_unseen. */
  MSG_CAP_ASK_LISTENERS = 1u << 8, /* Its sessions have membership.ask_listeners. */
  /* A read can show writes that a failover undoes, unless its filter is `durable`. */
  MSG_CAP_FAILOVER = 1u << 9,
  MSG_CAP_JOINS_STEPS = 1u << 10 /* admin.find obeys the `without_step` of its filter. */
};

/* Any thread may call these operations. */
struct msg_store_ops {
  void (*store_close)(msg_store *); /* after every session and watch of it was closed */
  /** Connects a store that was opened without the network. It must succeed before any other I/O,
   *  costs nothing afterwards, and may add capabilities. See msg_session for `is_optional`.
   *  Only with MSG_CAP_SERVER. */
  int (*connect)(msg_store *, bool is_optional, msg_err *);
  /** Tells whether store_close would still have to write something. Only with MSG_CAP_SERVER. */
  bool (*has_unwritten)(msg_store *);
  unsigned (*caps)(const msg_store *);
  const char *(*place)(const msg_store *); /* for texts: file name or hosts; never a credential */
  /** `host` is borrowed for the session's life but used only within its calls; NULL (MSG_CAP_OWN):
   *  the session opens a connection of its own. Changes nothing in the store. */
  int (*session_open)(msg_store *, msg_host *host, const char *queue, const msg_settings *,
                      msg_session **out, msg_err *);
  int (*watch_open)(msg_store *, const msg_settings *, msg_watch **out, msg_err *);
  /** These claims were rolled back with the host's transaction: deliveries that happened all the
   *  same. Counted at the next claim. No I/O. NULL without MSG_CAP_HOST_TXN. */
  void (*claims_undone)(msg_store *, const msg_oid *ids, size_t n);
  /** Start to write the marks that were made under this hold (session.h), or forget them unless
   *  `committed`. This does no I/O. It is NULL with MSG_CAP_HOST_TXN. */
  void (*end_hold)(msg_store *, const msg_oid *hold, bool committed);
  /** Creates every table that the store would create later, in the transaction of a lent session.
   *  *names is a static list that ends with NULL. This is NULL without MSG_CAP_HOST_TXN. */
  int (*create_tables)(msg_session *lent, const char *const **names, msg_err *);
};

enum { MSG_NO_QUEUE_ID = -1 }; /* No writer has given the queue an id yet. Real ids are positive. */

/* The first member of an adapter's store object. */
struct msg_store {
  const struct msg_store_ops *ops;
  msg_health *_Atomic health; /* This is NULL until msg_health_open. The registry frees it. */
  /* A server's store serves one queue. This is 0 until membership.join has read the queue's id. */
  _Atomic int64_t queue_id;
  /* The engine sets these two when it reads policies, and never clears them. */
  atomic_bool has_read_policies, has_seen_fair_groups;
  atomic_bool is_watch_stopping; /* A watch that is still opening may give up with MSG_SHUTDOWN. */
  atomic_bool has_announced; /* The store has accepted a node of this process as a participant. */
  atomic_bool has_claimed_members; /* A claim of this process has returned a member of a set. */
};

/** Tell whether an adapter has to read the policies before it promotes a job in its group. A worker
 *  reads them for its claims, so a queue without fair_groups needs no second read. */
static inline bool msg_store_may_have_fair_groups(const msg_store *store) {
  return !store->has_read_policies || store->has_seen_fair_groups;
}

static inline bool msg_store_has(const msg_store *store, unsigned capability) {
  return (store->ops->caps(store) & capability) != 0;
}

/** Does the session's store join the host's transaction? */
static inline bool msg_session_is_local(const msg_session *s) {
  return msg_store_has(s->store, MSG_CAP_HOST_TXN);
}

/** Call transaction.lock if the store has such a lock. */
static inline int msg_session_lock(msg_session *s, msg_err *err) {
  return msg_session_is_local(s) ? s->ops->transaction.lock(s, err) : MSG_OK;
}

/** Run `fn` inside transaction.atomically if the store has it. Otherwise just call it. */
static inline int msg_session_run(msg_session *s, msg_atomic_fn fn, void *arg, msg_err *err) {
  return msg_session_is_local(s) ? s->ops->transaction.atomically(s, fn, arg, err)
                                 : fn(s, arg, err);
}

#endif
