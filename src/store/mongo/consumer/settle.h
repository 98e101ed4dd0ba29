/* settle.h - writes the settlements of a unit, as a part of its transaction. */
#ifndef MSG_MONGO_SETTLE_H
#define MSG_MONGO_SETTLE_H

#include "store/mongo/catalog/settle_split.h"

/** If a claim has ended, a unit from the outbox still acknowledges its job (done_twice.h), and
 *  skips any other settlement. Other units then fail with MSG_LOCKED. */
int msg_mongo_settle_unit(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          const msg_mongo_split *split, msg_err *err);
/** Call this after the commit. */
void msg_mongo_settle_follow_up(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                                const msg_mongo_split *split);

#endif
