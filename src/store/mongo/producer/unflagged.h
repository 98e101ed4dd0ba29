/* unflagged.h - finds the stored events whose jobs have not been made (copy_events.h). */
#ifndef MSG_MONGO_PRODUCER_UNFLAGGED_H
#define MSG_MONGO_PRODUCER_UNFLAGGED_H

#include "store/mongo/client/pool.h"
#include "store/subscriptions.h"

typedef struct msg_mongo_unflagged {
  int64_t before_ms; /* The caller can set this time of the server to leave out later events. */
  bool newest;       /* The caller can set this to read the newest events instead. */
  bool is_sample;    /* With this, one event of each collection is read, and no index is made. */
  msg_list events;   /* They are in delivery order, and are dated by this machine's clock. */
  bool has_more;     /* A limit has ended the reading. */
} msg_mongo_unflagged;

/** Reads the oldest such events that match the set. Unless `only` is NULL, it is the one name that
 *  counts. The caller clears out->events, also after a failure. */
int msg_mongo_unflagged_read(msg_mongo_session *s, msg_mongo_use *u, const msg_subscriptions *set,
                             const char *only, msg_mongo_unflagged *out, msg_err *err);
/** Gives msg_doctor the oldest event that lacks its jobs, and warns if that is not recent. It asks
 *  the server, so every process reports the same. The caller must not have borrowed a client. */
int msg_mongo_unflagged_describe(msg_mongo_session *s, msg_describe_fn fn, void *arg, msg_err *err);

#endif
