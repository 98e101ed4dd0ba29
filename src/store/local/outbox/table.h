/* table.h - the outbox table msg_store_outbox in a SQLite file. */
#ifndef MSG_LOCAL_OUTBOX_TABLE_H
#define MSG_LOCAL_OUTBOX_TABLE_H

#include "store/local/outbox/destinations.h"

/* These statements create the table and its index unless they exist. */
extern const char msg_local_outbox_sql[], msg_local_outbox_index_sql[];

/* The `host` of these operations is a sqlite3 *. */
extern const msg_outbox_ops msg_local_outbox_ops;

/** Does what msg_local_destinations_recall does for the host's main database, if possible without
 *  a lock or a snapshot of the host. */
int msg_local_outbox_recall(sqlite3 *host, const char *name, msg_local_memory *out, msg_err *err);

#endif
