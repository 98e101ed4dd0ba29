/* dispatch.h - tells the engine's concurrent dispatch what the host's connection allows. */
#ifndef MSG_EXT_DISPATCH_H
#define MSG_EXT_DISPATCH_H

#include "ext/transaction/calls.h"

/** The last step of msg_connection_call. It sets call->producer, autocommit and holds_file, and
 *  stores the connection's buffered sends if a call of this kind must see them. */
int msg_dispatch_prepare(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *call,
                         msg_err *err);
/** Let the call's send return before it is stored, if the settings and the connection allow it. */
int msg_dispatch_allow(msg_connection *c, msg_opened *o, msg_call *call, msg_err *err);
/** Store the connection's buffered sends and close its producer, which stays open on an error. */
int msg_dispatch_close(msg_connection *c, msg_opened *o, msg_err *err);
/** List for msg_doctor the settings that give up durability. This needs no network. */
int msg_dispatch_describe(msg_opened *o, msg_describe_fn fn, void *arg, msg_err *err);

#endif
