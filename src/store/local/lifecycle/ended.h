/* ended.h - removes the participants, listeners, floors and marks of unnamed nodes that have ended.
 *
 * A node has ended if it is one of this process's closed nodes (store/closed_nodes.h), or if the
 * system says that its process is gone. The age of its row proves nothing, so the nodes of another
 * container or of an earlier boot stay. A node also stays while it holds a claim. */
#ifndef MSG_LOCAL_ENDED_H
#define MSG_LOCAL_ENDED_H

#include "store/local/db/session.h"

/** Tell whether a participant of the session's queue is unnamed and has ended. */
int msg_local_node_has_ended(msg_local_session *s, const char *node, bool *ended, msg_err *err);
/** Remove a few such nodes among those that precede `node`. An unnamed node is preceded by those of
 *  its process and of its program's earlier processes. Call this inside a write with `many`. */
int msg_local_ended_remove(msg_local_session *s, const char *node, msg_err *err);
/** Continue with the next nodes, in a write that waits for no lock. This searches again at once
 *  after a removal or a failed withdrawal, and otherwise every ten seconds. */
int msg_local_ended_sweep(msg_local_session *s, int64_t now_ms, msg_err *err);

#endif
