/* table.h - the outbox table msg_store_outbox in a SQLite file. */
#ifndef MSG_LOCAL_OUTBOX_TABLE_H
#define MSG_LOCAL_OUTBOX_TABLE_H

#include "store/outbox.h"

/* The `host` of these operations is a sqlite3 *. */
extern const msg_outbox_ops msg_local_outbox_ops;

#endif
