/* lag.h - the broadcasts that subscriptions have not taken: their backlog, and what they missed. */
#ifndef MSG_MONGO_ADMIN_LAG_H
#define MSG_MONGO_ADMIN_LAG_H

#include "store/mongo/client/events.h"

/** Move the expired documents into the tally, and charge the subscriptions that missed them. */
int msg_mongo_count_expired(msg_mongo_session *s, msg_mongo_events *events, msg_err *err);
int msg_mongo_lag(msg_mongo_session *s, bool backlog, msg_lag_fn fn, void *arg, msg_err *err);

#endif
