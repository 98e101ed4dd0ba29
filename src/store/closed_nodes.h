/* closed_nodes.h - the unnamed nodes of this process that have closed, but may still be stored as
 * participants, because their withdrawal failed or could be rolled back.
 *
 * The list belongs to the process, because a store ends with its last connection. It keeps the
 * latest 4,096 nodes, and any others count as alive until the process ends. Any thread may call
 * these functions. */
#ifndef MSG_STORE_CLOSED_NODES_H
#define MSG_STORE_CLOSED_NODES_H

#include "base/process.h"

/** Add a node that will never be opened again. */
void msg_closed_nodes_add(const char *node);
/** Return the number of nodes that were ever added. */
unsigned msg_closed_nodes_count(void);
/** Tell whether a participant is one of those nodes. */
bool msg_closed_nodes_have(const char *node, const char *process, bool automatic);
/** Return MSG_DEAD for one of those nodes, and otherwise the liveness of its process. */
enum msg_liveness msg_participant_liveness(const char *node, const char *process, bool automatic);

#endif
