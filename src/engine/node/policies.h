/* policies.h - a node's copy of the topic policies of its queue.
 *
 * A call reads the copy again when it is a second old or this process has changed a policy. On a
 * server, the nodes of a queue share one copy. Once a send has needed it under a write lock, a
 * thread refreshes it, and such sends no longer wait for that. A local node has its own copy,
 * because it reads inside its host's transaction. Any thread may call these functions. */
#ifndef MSG_ENGINE_FLOW_POLICIES_H
#define MSG_ENGINE_FLOW_POLICIES_H

#include "engine/node/node.h"
#include "engine/node/policy_cache.h"

/** Get the node's policies for a call that is about to write. Release *out afterwards. A buffered
 *  call gets the last known set if the server is unreachable or the node is offline. */
int msg_policies_acquire(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err);
/** Does the same for a removal, but fails rather than return outdated policies. */
int msg_policies_require(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err);
/** Does the same for a claim, but fails with MSG_AUTH if the server does not show the policies. */
int msg_policies_for_claim(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err);
/** Returns the topic's keep_ms, or MSG_KEEP_UNKNOWN if the copy is outdated. This reads nothing. */
int64_t msg_policies_current_keep_ms(msg_node *node, const char *topic);
/** Whether the last known policies keep history for any topic. This reads nothing. */
bool msg_policies_known_to_keep(msg_node *node);
/** Get the policies that decide whether a unit's settlements are recorded. If no history was kept
 *  when the jobs were claimed, this reads nothing and *out is NULL. */
int msg_policies_for_settling(msg_node *node, const msg_call *call, const msg_unit *unit,
                              msg_policies **out, msg_err *err);
/** Whether this call is buffered and must not wait for the server. */
bool msg_policies_offline(const msg_node *node, const msg_call *call);

#endif
