/* import.h - notices when a tool has created an ordinary table named msg_jobs or msg_messages.
 *
 * Neither pandas nor the .import of newer shells sees eponymous tables, so they create a table of
 * that name. Its rows are not sent, and a table msg_jobs also takes the later INSERTs. */
#ifndef MSG_EXT_IMPORT_H
#define MSG_EXT_IMPORT_H

#include "ext/connection/connection.h"

/** At load: refuse the INSERTs of such a msg_jobs, and in the shell start watching for new ones.
 *  Args:   has_schema: the schema has been read; if not, it counts as empty. */
void msg_import_watch(msg_connection *c, bool has_schema);
/** Call this when a node opens that may write. Errors: MSG_MISUSE. */
int msg_import_check_open(msg_connection *c, msg_err *err);
/** Before a call. Errors: MSG_MISUSE, once, when .import has created the table. */
int msg_import_check(msg_connection *c, msg_err *err);

#endif
