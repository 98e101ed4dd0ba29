/* pending.h - table msg_pending: the committed sends and settles that wait in the outbox. */
#ifndef MSG_EXT_PENDING_H
#define MSG_EXT_PENDING_H

#include "ext/connection/connection.h"

/** Returns a SQLite code. */
int msg_table_pending_register(msg_connection *c);

#endif
