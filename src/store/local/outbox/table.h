/* table.h - the outbox table msg_store_outbox in a SQLite file. */
#ifndef MSG_LOCAL_OUTBOX_TABLE_H
#define MSG_LOCAL_OUTBOX_TABLE_H

#include "store/outbox.h"

/* These statements create the table and its index unless they exist. */
extern const char msg_local_outbox_sql[], msg_local_outbox_index_sql[];

/* The `host` of these operations is a sqlite3 *. */
extern const msg_outbox_ops msg_local_outbox_ops;

#endif
