/* layout_detect.h - finds out in which layout a queue is kept. store/mongo/open.h declares the
 * function for the setting layout 'auto'. */
#ifndef MSG_MONGO_LAYOUT_DETECT_H
#define MSG_MONGO_LAYOUT_DETECT_H

#include "store/mongo/client/pool.h"

/** Warns of messages in the collections that only other layouts of the queue use. */
int msg_mongo_other_layouts_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                     void *arg, msg_err *err);

#endif
