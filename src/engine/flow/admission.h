/* admission.h - applies high_water, low_water, on_full and fair to sends.
 *
 * A store with transaction.atomically measures and sends under one lock, so its limit is exact.
 * Any other store has to count, so a node reuses each count for a tenth of high_water sends. The
 * work per send is then constant, and that tenth is the node's possible overshoot. */
#ifndef MSG_ENGINE_FLOW_ADMISSION_H
#define MSG_ENGINE_FLOW_ADMISSION_H

#include "engine/node/node.h"

struct msg_use;

/** Put the messages through `session`, or into the channel of a buffered call, if their policies
 *  admit all of them. This blocks where on_full is 'wait'.
 *  Errors: MSG_FULL, MSG_INTERRUPTED, MSG_SHUTDOWN, and those of the store. */
int msg_admission_put(struct msg_use *u, const msg_call *call, msg_session *session, msg_put *puts,
                      size_t n, msg_err *err);
/** Enforce the limits of topics after messages were stored in them. After a failure a later send
 *  does it. On a store with transaction.atomically, call this inside it. */
void msg_admission_enforce(msg_node *node, msg_session *session, const msg_texts *topics);
/** The channel's buffered sends have been delivered: enforce the limits of the topics that they
 *  may have filled. */
void msg_admission_delivered(struct msg_channel *channel);

#endif
