/* publish.h - writes a unit together with the jobs that its events make for subscriptions. */
#ifndef MSG_MONGO_PRODUCER_PUBLISH_H
#define MSG_MONGO_PRODUCER_PUBLISH_H

#include "store/mongo/client/store.h"
#include "store/subscriptions.h"

/* Writes the unit, and the jobs in the same transaction. */
typedef int (*msg_mongo_unit_fn)(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                                 msg_fanout *jobs, msg_err *err);

/** Calls `write_unit` with the jobs of the unit's events. If they are too large or refused, the
 *  events are written without them, and copy_events.h makes the jobs afterwards. */
int msg_mongo_publish(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                      msg_mongo_unit_fn write_unit, msg_err *err);

#endif
