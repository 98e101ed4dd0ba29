/* extend.h - msg_extend in a transaction that the store cannot join.
 *
 * An extension that waited for COMMIT would come after the lease had ended, so it reaches the store
 * at once. A rollback restores the earlier end of the lease, as it does in a local file. */
#ifndef MSG_EXT_EXTEND_H
#define MSG_EXT_EXTEND_H

#include "ext/connection/connection.h"

/** Like msg_node_settle with MSG_SETTLE_EXTEND, and undone if the host's transaction rolls back. */
int msg_extend_in_transaction(msg_connection *c, msg_opened *o, msg_call *call,
                              const msg_settle *how, msg_settle_item *items, size_t n,
                              msg_err *err);

#endif
