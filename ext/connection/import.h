/* import.h - notices when the sqlite3 shell's .import has created an ordinary table named
 * msg_jobs or msg_messages.
 *
 * Newer shells do not see eponymous tables, so they create a table of that name. Its rows are
 * not sent, and a table msg_jobs also takes the later INSERTs. */
#ifndef MSG_EXT_IMPORT_H
#define MSG_EXT_IMPORT_H

#include "ext/connection/connection.h"

/** At load: start watching if the host is the shell and has no such table yet.
 *  Args:   has_schema: the schema has been read; if not, it counts as empty. */
void msg_import_watch(msg_connection *c, bool has_schema);

/** Before a call. Errors: MSG_MISUSE, once, when .import has created the table. */
int msg_import_check(msg_connection *c, msg_err *err);

#endif
