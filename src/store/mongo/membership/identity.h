/* identity.h - the document in which a queue keeps its random id and its layout.
 *
 * The connection pools remember the document, so a repeated msg_open costs no round trip for it.
 * Each announcement and heartbeat reads it again in its query for nodes of other layouts. A node
 * announces itself before that read, so of two nodes with different layouts one sees the other.
 *
 * A writable node that opens beside another layout stores its own as `next`. The queue takes that
 * layout when it alone is in use, or programs that name none would miss the jobs of a move. */
#ifndef MSG_MONGO_IDENTITY_H
#define MSG_MONGO_IDENTITY_H

#include "store/mongo/client/cluster.h"
#include "store/mongo/client/read.h"

/** This is membership.join. */
int msg_mongo_join_queue(msg_session *s, msg_err *err);

/** Calls `row` for each participant that matches. The same command reads the queue's document, and
 *  updates what the pools know. out->layout is NULL if there is no document. */
int msg_mongo_identity_read(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                            const bson_t *participants, msg_mongo_row_fn row, void *arg,
                            msg_mongo_identity *out, msg_err *err);
/** Returns MSG_MISUSE, with the advice for a node whose layout is not the stored one. */
int msg_mongo_refuse_layout(const msg_mongo_session *s, const msg_mongo_layout *stored,
                            msg_err *err);

#endif
