/* unique_ids.h - keeps given ids unique on a sharded cluster, where the index on _id covers only
 * one shard. */
#ifndef MSG_MONGO_PRODUCER_UNIQUE_IDS_H
#define MSG_MONGO_PRODUCER_UNIQUE_IDS_H

#include "store/mongo/client/work.h"
#include "store/mongo/producer/put_route.h"

/** Whether the message must pass msg_mongo_reserve_ids, and so needs a transaction. */
bool msg_mongo_needs_reservation(const msg_mongo_store *store, const msg_message *m);
/** Call this in the transaction that inserts the route's messages, before it does so. Returns
 *  MSG_EXISTS if any shard has one of their given ids. */
int msg_mongo_reserve_ids(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_route *route,
                          msg_err *err);

#endif
