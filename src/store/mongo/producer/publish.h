/* publish.h - writes a unit together with the jobs that its events make for subscriptions. */
#ifndef MSG_MONGO_PRODUCER_PUBLISH_H
#define MSG_MONGO_PRODUCER_PUBLISH_H

#include "store/mongo/client/store.h"
#include "store/subscriptions.h"

/* Writes the unit, and the jobs in the same transaction. */
typedef int (*msg_mongo_unit_fn)(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                                 msg_fanout *jobs, msg_err *err);

/** Calls `write_unit` with the jobs of the unit's events. If they are too large, a divisible unit
 *  gets MSG_TOOBIG. Otherwise, if they are too large or refused, only the grouped events keep their
 *  jobs, and copy_events.h makes the others afterwards. If that fails too, nothing is written. */
int msg_mongo_publish(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                      msg_mongo_unit_fn write_unit, msg_err *err);
/** Fails if the jobs of the unit's grouped events could not be written with it. */
int msg_mongo_check_grouped_events(msg_mongo_session *s, const msg_unit *unit, msg_err *err);

#endif
