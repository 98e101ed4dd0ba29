/* feed.h - the operations of store/feed.h. */
#ifndef MSG_MONGO_FEED_H
#define MSG_MONGO_FEED_H

#include "store/store.h"

int msg_mongo_feed_open(msg_session *, const msg_settings *, const msg_pattern *, msg_feed **,
                        msg_err *);
int msg_mongo_feed_read(msg_session *, msg_feed *, int64_t, msg_feed_sink *, msg_err *);

#endif
