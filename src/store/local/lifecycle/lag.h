/* lag.h - the broadcasts that subscriptions have not taken: their backlog, and what they missed. */
#ifndef MSG_LOCAL_LAG_H
#define MSG_LOCAL_LAG_H

#include "store/local/db/session.h"

/** Count the messages of all queues up to this position in the expiry index as expired or missed.
 *  The caller deletes them in the same msg_local_write. */
int msg_local_count_expired(msg_local_session *s, int64_t delete_at_ms, int64_t seq, msg_err *err);

/* The operation of store/counters.h. */
int msg_local_lag(msg_session *base, bool backlog, msg_lag_fn fn, void *arg, msg_err *err);

#endif
