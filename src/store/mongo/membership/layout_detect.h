/* layout_detect.h - finds out in which layout a queue is kept. */
#ifndef MSG_MONGO_LAYOUT_DETECT_H
#define MSG_MONGO_LAYOUT_DETECT_H

#include "store/mongo/client/pool.h"

/** Finds the layout of the queue's live Java nodes, or else of its live nodes, or else of its
 *  unfinished messages. *out stays as it is if there are none.
 *  Errors: MSG_MISUSE if they differ. */
int msg_mongo_layout_in_use(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_layout **out,
                            msg_err *err);
/** Fails with MSG_MISUSE if the queue has a live node of another layout than *own, or an unfinished
 *  message that such a node would not see. If `fallback` passes instead, it replaces *own. */
int msg_mongo_check_other_layouts(msg_mongo_session *s, msg_mongo_use *u,
                                  const msg_mongo_layout **own, const msg_mongo_layout *fallback,
                                  msg_err *err);
/** Warns of messages in the collections that only other layouts of the queue use. */
int msg_mongo_other_layouts_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                     void *arg, msg_err *err);

#endif
