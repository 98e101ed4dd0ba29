/* producer.h - the store operations that send messages. The headers in src/store state their
 * contracts. */
#ifndef MSG_MONGO_PRODUCER_PRODUCER_H
#define MSG_MONGO_PRODUCER_PRODUCER_H

#include "store/mongo/client/store.h"

int msg_mongo_put(msg_session *, const msg_actor *, msg_put *, size_t, msg_err *);
int msg_mongo_find_duplicate(msg_session *, msg_put *, msg_err *);
int msg_mongo_find_duplicates(msg_session *, msg_put **, size_t, msg_err *);

#endif
