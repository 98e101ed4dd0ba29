/* read_only.h - the one check that every change to a store passes. */
#ifndef MSG_EXT_READ_ONLY_H
#define MSG_EXT_READ_ONLY_H

#include "ext/connection/connection.h"

/** msg_connection_call runs this for every kind of call that can write.
 *  Errors: MSG_READONLY under the setting read_only or PRAGMA query_only. */
int msg_read_only_check(msg_connection *c, const msg_opened *o, msg_err *err);

#endif
