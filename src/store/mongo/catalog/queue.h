/* queue.h - binds sessions to queues. */
#ifndef MSG_MONGO_CATALOG_QUEUE_H
#define MSG_MONGO_CATALOG_QUEUE_H

#include "store/mongo/client/store.h"

/** Put a new session on a queue, made at first use.
 *  Errors: MSG_INVALID as msg_mongo_names_of. */
int msg_mongo_session_set(msg_mongo_session *s, const char *queue, const msg_mongo_layout *layout,
                          msg_err *err);
/** *out: like `s`, but on another queue. To be used within the call, never closed. */
int msg_mongo_session_on(const msg_mongo_session *s, const char *queue, msg_mongo_session *out,
                         msg_err *err);
/** Free all of a store, whose threads are gone. */
void msg_mongo_queues_free(msg_mongo_store *store);

/** Returns whether `collection` is the lane of `node` in this queue. */
bool msg_mongo_queue_is_lane_of(const msg_mongo_queue *queue, const char *node,
                                const char *collection);

#endif
