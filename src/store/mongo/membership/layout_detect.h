/* layout_detect.h - finds out in which layout a queue is kept. */
#ifndef MSG_MONGO_LAYOUT_DETECT_H
#define MSG_MONGO_LAYOUT_DETECT_H

#include "store/mongo/client/pool.h"

/** Does the work of msg_mongo_detect_layout on a session of any layout. */
int msg_mongo_live_layout(msg_session *s, const char **layout, msg_err *err);
/** Warns of messages in the collections that only other layouts of the queue use. */
int msg_mongo_other_layouts_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                     void *arg, msg_err *err);

#endif
