/* lapsed.h - extending a lease that has already ended (msg_settle_may_be_late). */
#ifndef MSG_MONGO_LAPSED_H
#define MSG_MONGO_LAPSED_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/pool.h"

/** Extend the lapsed leases of the items that are not done, and set `done` where that was possible.
 *  `s` is at their place. A job that a sweep has returned is taken back if nothing has happened to
 *  it since. */
int msg_mongo_lapsed_extend(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                            const msg_settle *how, const char *mark, msg_settle_item *const *items,
                            size_t n, msg_err *err);

#endif
