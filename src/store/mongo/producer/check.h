/* check.h - asking the server about messages before they are inserted. */
#ifndef MSG_MONGO_CHECK_H
#define MSG_MONGO_CHECK_H

#include "store/mongo/producer/put_route.h"

/** The `check` operation of store/transaction.h. */
int msg_mongo_check(msg_session *base, const msg_unit *unit, msg_err *err);
/** Removes the messages that exist already from the routes. On a server without transactions, an
 *  interrupted delivery may have inserted some of its batch. */
int msg_mongo_skip_existing(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_routes *routes,
                            msg_err *err);

#endif
