/* seen.h - marks messages as seen, so that a rollback of the host gives them back.
 *
 * A local store writes its marks in the host's transaction. A server cannot, so its adapter keeps
 * them in memory under a *hold* until that transaction ends. Meanwhile the node is not handed those
 * messages again in this process, and the server knows nothing of the marks. */
#ifndef MSG_ENGINE_RECEIVE_SEEN_H
#define MSG_ENGINE_RECEIVE_SEEN_H

#include "engine/node/node.h"

struct msg_use;

/** Calls the store's `seen`, or `seen_soon` if `soon` allows it. The marks follow the transaction
 *  of `call`, or take effect at once if that is NULL. */
int msg_seen_mark(struct msg_use *u, const msg_call *call, msg_session *session,
                  const msg_list *list, bool soon, bool *won, msg_err *err);
/** Marks the message as seen by the node with the sender id `reader`. */
int msg_seen_add_reader(msg_node *node, const msg_call *call, const msg_message *m,
                        const char *reader, msg_err *err);
/** Lets the store write the marks of a hold, or makes their messages come again. This does no I/O,
 *  and the node that took them may be closed by now. */
void msg_seen_end_hold(msg_store *store, const msg_oid *hold, bool committed);

#endif
