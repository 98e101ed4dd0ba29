/* extend.h - extends leases in a transaction that the store cannot join.
 *
 * An extension that waited for COMMIT would come after the lease had ended, so it reaches the store
 * at once. A rollback restores the earlier end of the lease, as it does in a local file. */
#ifndef MSG_ENGINE_WRITE_EXTEND_H
#define MSG_ENGINE_WRITE_EXTEND_H

#include "engine/node/node.h"

/* The leases as they were before an extension. This is a single allocation. */
typedef struct msg_leases msg_leases;

/** Does what msg_node_settle does for MSG_SETTLE_EXTEND, on a call with a channel. The caller frees
 *  *before with msg_free, also after a failure. */
int msg_extend_undoably(msg_node *node, msg_call *call, const msg_settle *how,
                        msg_settle_item *items, size_t n, msg_leases **before, msg_err *err);
/** Gives the extended leases their earlier ends. After a failure the remaining ones stay extended,
 *  which at worst delays a redelivery. */
void msg_extend_undo(msg_node *node, msg_session *session, const msg_leases *before);

#endif
