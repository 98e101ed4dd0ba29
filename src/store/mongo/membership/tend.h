/* tend.h - what this process has on a store beside sessions: who listens to what, the nodes it
 * announced. Any thread. Private to store/mongo. */
#ifndef MSG_MONGO_TEND_H
#define MSG_MONGO_TEND_H

#include <stdatomic.h>

#include "store/mongo/client/store.h"

typedef struct msg_mongo_heard { /* one node's listening to one pattern */
  msg_mongo_queue *queue;
  char *node, *pattern;
  msg_pattern *compiled;
  int64_t since_ms; /* as msg_mongo_listen, and so before */
  msg_oid *before;
  size_t before_count;
  int64_t start_ms; /* since_ms and `before` as one time, for other processes. It is at least 0. */
  int64_t epoch_ms; /* The server's time minus the monotonic clock when since_ms was set. */
  bool inherited;   /* See msg_mongo_listen. */
} msg_mongo_heard;
void msg_mongo_heard_clear(msg_mongo_heard *h);

typedef struct msg_mongo_own { /* a node announced by this process */
  msg_mongo_queue *queue;
  msg_participant row;   /* texts owned */
  bool registry, sweeps; /* by its settings: it asks who is there; and drops lanes of the gone */
  int64_t update_ms;
} msg_mongo_own;

/* A claim chooses among this many first jobs. It belongs to consumer/claim_window.c. */
typedef struct msg_mongo_window {
  double batches;
  int64_t forget_ms; /* At this monotonic time, the window closes. */
  msg_oid left;      /* Unless this is zero, the latest round passed over this first job. */
  unsigned rounds;
  bool lost_last; /* The latest round was lost. */
} msg_mongo_window;

/* The next single claim will probably get this job. See consumer/claim_prediction.c. */
typedef struct msg_mongo_prediction {
  const struct msg_mongo_place *place; /* This is NULL if there is no prediction. */
  msg_oid id;
  int hits; /* So many predictions before this one were right. */
} msg_mongo_prediction;

typedef struct msg_mongo_tend {
  msg_mutex *mtx;
  _Atomic uint64_t interest; /* moves when it widens: watch_interest.h */
  /* shared: guarded by mtx */
  msg_mongo_heard *heard;
  size_t heard_count, heard_cap;
  uint64_t heard_version; /* moves when it changes */
  msg_mongo_own *own;
  size_t own_count, own_cap;
  struct msg_mongo_claimed { /* patterns that were claimed: watch_interest.h */
    msg_mongo_queue *queue;
    msg_pattern *pattern;
    bool waited; /* by a claim that waits */
    msg_mongo_window window;
    msg_mongo_prediction prediction;
  } * claimed;
  size_t claimed_count, claimed_cap;
  struct msg_mongo_open_cursor *streams; /* open ones: watch_interest.h */
} msg_mongo_tend;

/** NULL when memory is out. */
msg_mongo_tend *msg_mongo_tend_new(void);
/** NULL allowed. */
void msg_mongo_tend_free(msg_mongo_tend *t);

/* ---- own nodes ---- */

/** Remember or refresh (copied), with the session's settings. Errors: MSG_NOMEM. */
int msg_mongo_own_put(msg_mongo_session *s, const msg_participant *p, msg_err *err);
/** Was it announced by this process? */
bool msg_mongo_own_has(msg_mongo_store *store, const msg_mongo_queue *queue, const char *node);
/** Does the same, and also tells whether the node's id is automatic. */
bool msg_mongo_own_find(msg_mongo_store *store, const msg_mongo_queue *queue, const char *node,
                        bool *is_automatic);
void msg_mongo_own_drop(msg_mongo_store *store, msg_mongo_queue *queue, const char *node);
/** A copy of the queue's own nodes: msg_mongo_own_free. Errors: MSG_NOMEM. */
int msg_mongo_own_list(msg_mongo_store *store, msg_mongo_queue *queue, msg_mongo_own **out,
                       size_t *n, msg_err *err);
void msg_mongo_own_free(msg_mongo_own *own, size_t n);

/* ---- listeners ---- */

/** Forget all of a node's. */
void msg_mongo_heard_drop(msg_mongo_store *store, msg_mongo_queue *queue, const char *node);

#endif
