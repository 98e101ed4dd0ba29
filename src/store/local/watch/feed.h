/* feed.h - the operations of store/feed.h. */
#ifndef MSG_LOCAL_FEED_H
#define MSG_LOCAL_FEED_H

#include "store/store.h"

int msg_local_feed_open(msg_session *, const msg_settings *, const msg_pattern *, msg_feed **,
                        msg_err *);
int msg_local_feed_read(msg_session *, msg_feed *, int64_t, msg_feed_sink *, msg_err *);

#endif
