/* rpc.h - the format of a remote call and of the answer to a failed one.
 *
 * A call is a job with one attempt, a lifetime, delete_after_processing, and "_call":true in its
 * map. All four are required, because a handler may pass its map on to an ordinary job. */
#ifndef MSG_MODEL_RPC_H
#define MSG_MODEL_RPC_H

#include "model/options.h"

/* Morphium gives this `msg` to the answer of a listener that has rejected the request. */
#define MSG_RPC_REJECTED "message rejected by listener"

/** Makes the options' message a call with the timeout o->call_timeout_ms.
 *  Errors: MSG_INVALID if another option contradicts that; MSG_NOMEM. */
int msg_rpc_make_call(msg_options *o, msg_err *err);
bool msg_rpc_is_call(const msg_message *m);
/** Returns the borrowed error of an answer that reports a failure, and otherwise NULL. */
const char *msg_rpc_error(const msg_message *answer);

#endif
