/* producer.h - sending with the setting dispatch = concurrent.
 *
 * A producer is one connection's handle on the write-behind buffer of a queue. It belongs to the
 * thread that is inside the connection. */
#ifndef MSG_ENGINE_DISPATCH_PRODUCER_H
#define MSG_ENGINE_DISPATCH_PRODUCER_H

#include "engine/node/node.h"

typedef struct msg_producer msg_producer;
struct msg_use;

/** Does this process have a buffer for any queue? This costs one atomic read. */
bool msg_dispatch_active(void);

/** This always takes over `session`, which must have no host. The node must outlive *out. */
int msg_producer_open(msg_node *node, msg_session *session, msg_producer **out, msg_err *err);
/** Free the producer without waiting for its messages. NULL is allowed. */
void msg_producer_close(msg_producer *producer);

/** Buffer the send and set *deferred, blocking while the buffer is full. A message that is larger
 *  than the buffer, or comes while the process exits, is left to the caller. */
int msg_producer_defer(struct msg_use *u, const msg_call *call, const msg_message *m,
                       bool *deferred, msg_err *err);
/** Store the earlier sends of call->producer, if any, before a send that it has not taken. */
int msg_producer_bypass(const msg_call *call, msg_err *err);
/** Return a shallow copy that is sent now, unless the message has a delivery time of its own. */
static inline msg_message msg_dispatch_restamped(const msg_message *m) {
  msg_message copy = *m;
  if (!m->copied && m->deliver_at_ms == m->timestamp_ms)
    copy.deliver_at_ms = copy.timestamp_ms = msg_clock_now_ms();
  return copy;
}
/** Make the sends of call->producer, if there is one, visible to the call's session. For a job that
 *  was elided, that applies to what its worker has sent. */
int msg_producer_sync(const msg_call *call, msg_err *err);
/** Wait for the producer's sends while the writer makes progress. `call` may be NULL.
 *  Errors: that of a write that keeps failing; that of a refused message, once. */
int msg_producer_drain(msg_producer *producer, const msg_call *call, msg_err *err);

/** Wait for all that this process has buffered for the node's queue, and count what remains. A
 *  negative timeout waits while the writer makes progress. Errors: as msg_producer_drain. */
int msg_dispatch_flush(msg_node *node, const msg_call *call, int64_t timeout_ms, int64_t *remaining,
                       msg_err *err);

typedef struct msg_dispatch_status {
  size_t messages, bytes;
  msg_err failure; /* Its rc is MSG_OK unless the last write failed. */
} msg_dispatch_status;
msg_dispatch_status msg_dispatch_status_of(const msg_node *node);

#endif
