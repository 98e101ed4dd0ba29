/* deadline.h - the store operations that find the next deadline of a queue. The headers in
 * src/store state their contracts. */
#ifndef MSG_MONGO_LIFECYCLE_DEADLINE_H
#define MSG_MONGO_LIFECYCLE_DEADLINE_H

#include "store/mongo/client/store.h"

int msg_mongo_deadline(msg_session *, int64_t *, msg_err *);
/** The same for who tends the queue: of the lives only those with which something is to be done. */
int msg_mongo_deadline_tended(msg_mongo_session *, int64_t *, msg_err *);

#endif
