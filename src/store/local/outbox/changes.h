/* changes.h - asks the host what its transaction has changed in a file, and how it commits. */
#ifndef MSG_LOCAL_OUTBOX_CHANGES_H
#define MSG_LOCAL_OUTBOX_CHANGES_H

#include "store/local/db/local.h"

/** The host must hold the schema's write lock. Where SQLite cannot be asked, as under an authorizer
 *  that forbids pragmas, the schema counts as changed. Returns an SQLite result code. After a
 *  failure SQLite may have rolled the transaction back. */
int msg_local_schema_changed(sqlite3 *host, const char *schema, bool *out);

/** Tells whether a commit leaves nothing for sync.h to do. The answer is false where SQLite cannot
 *  be asked. The result is as above. */
int msg_local_schema_syncs(sqlite3 *host, const char *schema, bool *out);

/** Tells whether PRAGMA query_only is on. An authorizer may forbid the question. */
bool msg_local_is_query_only(sqlite3 *host, bool if_forbidden);

#endif
