/* barrier.h - keeps an operation from overtaking the rows that order.h names.
 *
 * Each SQL call passes here in msg_connection_call, and each unit in msg_route_write or at its
 * commit, on whichever thread. Heartbeats and the relay's own deliveries follow no rows. */
#ifndef MSG_ENGINE_OUTBOX_BARRIER_H
#define MSG_ENGINE_OUTBOX_BARRIER_H

#include "engine/outbox/channel.h"
#include "engine/outbox/order.h"

/** Waits until the rows that the operation must follow are delivered or refused. One of `channel`
 *  and `call` may be NULL. Without a channel, this covers all files of the process, and it does
 *  nothing on the local store.
 *
 *  MSG_NOTFOUND means that the outbox acknowledges the job of a MSG_OPERATION_JOB, or that no file
 *  has an outbox for a MSG_OPERATION_REDELIVERY.
 *  Errors: MSG_UNAVAILABLE, MSG_INTERRUPTED, MSG_NOMEM, and those of the store; MSG_BUSY if a file
 *  stays locked, or if the call has `finished_ms` and would have to wait. */
int msg_barrier_wait(msg_channel *channel, const msg_call *call, msg_operation operation,
                     msg_err *err);

#endif
