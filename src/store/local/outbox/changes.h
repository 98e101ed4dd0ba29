/* changes.h - tells a file that the host's transaction has changed from one that it only locks. */
#ifndef MSG_LOCAL_OUTBOX_CHANGES_H
#define MSG_LOCAL_OUTBOX_CHANGES_H

#include "store/local/db/local.h"

/** The host must hold the schema's write lock. Where SQLite cannot be asked, as under an authorizer
 *  that forbids pragmas, the schema counts as changed. Returns an SQLite result code. After a
 *  failure SQLite may have rolled the transaction back. */
int msg_local_schema_changed(sqlite3 *host, const char *schema, bool *out);

#endif
