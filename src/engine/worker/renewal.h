/* renewal.h - a thread that extends leases while their worker is busy in one long statement.
 * Only the thread that started a renewal calls these functions. */
#ifndef MSG_ENGINE_WORKER_RENEWAL_H
#define MSG_ENGINE_WORKER_RENEWAL_H

#include "engine/node/node.h"

typedef struct msg_renewal msg_renewal;

/** Start the thread with a session of its own. The node must outlive it. */
int msg_renewal_start(msg_node *node, int64_t lease_ms, msg_renewal **out, msg_err *err);
/** From now on, extend the claims among `jobs` after each third of the lease. The list stays
 *  unchanged until the next call, which waits for an extension in progress. NULL means no jobs. */
void msg_renewal_set(msg_renewal *renewal, const msg_list *jobs);
/** Join the thread and free the renewal. This function and the last accept a NULL renewal. */
void msg_renewal_stop(msg_renewal *renewal);

#endif
