/* signals.h - sends a signal to a job. docs/internals/protocols.md explains the protocol. */
#ifndef MSG_ENGINE_WRITE_SIGNALS_H
#define MSG_ENGINE_WRITE_SIGNALS_H

#include "engine/node/node.h"

/** Send a signal in the host's transaction. A repetition succeeds and has no effect.
 *  Errors: MSG_NOTFOUND, without a text, unless the job is unfinished or dead; MSG_EXISTS, without
 *  a text, if it has another value under that name; MSG_INVALID; MSG_TOOBIG; MSG_UNSUPPORTED. */
int msg_node_signal(msg_node *node, const msg_call *call, const msg_oid *id, const char *name,
                    const msg_value *value, msg_err *err);
/** Check that a job in the call's connected store could get a signal of this name.
 *  Errors: MSG_INVALID; MSG_UNSUPPORTED. */
int msg_signal_check(const msg_call *call, const char *name, msg_err *err);

#endif
