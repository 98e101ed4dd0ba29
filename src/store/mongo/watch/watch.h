/* watch.h - the store operations that follow changes and query other nodes. The headers in
 * src/store state their contracts. */
#ifndef MSG_MONGO_WATCH_WATCH_H
#define MSG_MONGO_WATCH_WATCH_H

#include "store/mongo/client/store.h"

int msg_mongo_ask_listeners(msg_session *, const msg_actor *, const msg_oid *, bool, size_t *,
                            msg_err *);
int msg_mongo_watch_open(msg_store *, const msg_settings *, msg_watch **, msg_err *);
int msg_mongo_watch_split(msg_watch *, msg_watch **, msg_err *);
int msg_mongo_watch_next(msg_watch *, int64_t, msg_event *, msg_err *);
void msg_mongo_watch_wake(msg_watch *);
void msg_mongo_watch_info(const msg_watch *, msg_watch_info *);
void msg_mongo_watch_close(msg_watch *);

#endif
