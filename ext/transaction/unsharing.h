/* unsharing.h - ties the end of shared claims (worker/sharing.h) to the host's transaction. */
#ifndef MSG_EXT_TRANSACTION_UNSHARING_H
#define MSG_EXT_TRANSACTION_UNSHARING_H

#include "ext/connection/connection.h"

/** This is the `unshare` of a msg_call. On the local store, its settlements join the host's
 *  transaction. On a server they take effect at once, unless it is unreachable. */
int msg_connection_unshare(const msg_call *call, const msg_node *node, msg_job_scope scope,
                           msg_err *err);

#endif
