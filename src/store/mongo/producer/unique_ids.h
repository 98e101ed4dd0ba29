/* unique_ids.h - looks for given ids before the insert, where the index on _id is not enough. On a
 * sharded cluster it covers only one shard. Without a transaction, the other messages of a refused
 * insert would stay. */
#ifndef MSG_MONGO_PRODUCER_UNIQUE_IDS_H
#define MSG_MONGO_PRODUCER_UNIQUE_IDS_H

#include "store/mongo/client/work.h"
#include "store/mongo/producer/put_route.h"

/** Whether the message must pass msg_mongo_reserve_ids, and so needs a transaction. */
bool msg_mongo_needs_reservation(const msg_mongo_store *store, const msg_message *m);
/** Call this in the work that inserts the route's messages, before it does so. Returns MSG_EXISTS
 *  if another message has one of their ids. */
int msg_mongo_reserve_ids(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_route *route,
                          msg_err *err);

#endif
