/* calls.h - prepares a call of the engine: it gathers the facts, and follows call_plan.h. */
#ifndef MSG_EXT_CALLS_H
#define MSG_EXT_CALLS_H

#include "ext/transaction/call_plan.h"
#include "ext/transaction/nodes.h"
#include "ext/transaction/rollback.h"

/** Chooses the call's sessions and prepares the node. *out is valid until the call returns. */
int msg_connection_call(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *out,
                        msg_err *err);
/** Does the same for a call with a timeout. A node's first call writes its announcement, which
 *  outside a transaction may wait that long for a locked file. *timeout_ms is then the rest. */
int msg_connection_waiting_call(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                                int64_t *timeout_ms, msg_call *out, msg_err *err);
/** Tells whether a send would be the first call of a nameless local node. A web request often makes
 *  no other, so that send leaves the announcement, the temp tables and most questions to the
 *  authorizer to the next call. Closing the connection then writes nothing. */
bool msg_connection_is_new_sender(const msg_connection *c, const msg_opened *o);
/** Does what msg_connection_call does for MSG_CALL_SEND, but less for a new sender. */
int msg_connection_send_call(msg_connection *c, msg_opened *o, msg_call *out, msg_err *err);
/** Asks the host's authorizer again if it may have changed. msg_connection_call does this too.
 *  Errors: MSG_AUTH if the authorizer would silently ignore a part of our statements. */
int msg_connection_rights(msg_connection *c, msg_opened *o, msg_err *err);

#endif
