/* watch_reach.h - the collections of a queue that has several, for a change stream of their
 * database: neither a topic that appears nor a lane that goes ends it. Private to store/mongo. */
#ifndef MSG_MONGO_WATCH_REACH_H
#define MSG_MONGO_WATCH_REACH_H

#include "store/mongo/catalog/place.h"

/* What a watch tells of: the main collection or the topics', the lanes, and Java nodes' locks. */
enum { MSG_MONGO_REACH_MAIN = 1, MSG_MONGO_REACH_LANES = 2, MSG_MONGO_REACH_LOCKS = 4 };

/** A $match on the events' collections; what ends a stream has none, and matches. */
bson_t *msg_mongo_reach(const msg_mongo_session *s, unsigned reach);

#endif
