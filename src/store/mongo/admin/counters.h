/* counters.h - adds the events of this process (client/events.h) to the totals of the queue. */
#ifndef MSG_MONGO_ADMIN_COUNTERS_H
#define MSG_MONGO_ADMIN_COUNTERS_H

#include "store/mongo/client/store.h"

/** Publish the noted events, or discard them if the queue is not being counted. Without events this
 *  does no I/O. After a failure they are kept, unless they may already have been added. */
int msg_mongo_counters_publish(msg_mongo_session *s, msg_err *err);

/* The operations of store/counters.h. */
int msg_mongo_counters_enable(msg_session *base, bool enabled, msg_err *err);
int msg_mongo_counters_fold(msg_session *base, const msg_tally *idle, msg_err *err);
int msg_mongo_counters_sweep(msg_session *base, msg_err *err);
int msg_mongo_counters_read(msg_session *base, bool *enabled, msg_tally *out, msg_err *err);
int msg_mongo_counters_lag(msg_session *base, bool backlog, msg_lag_fn fn, void *arg, msg_err *err);

#endif
