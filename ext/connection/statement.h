/* statement.h - tells one writing statement of the host from the next.
 *
 * SQLite does not tell a table where a statement begins or ends. But it scans before it writes, and
 * it keeps the statement's cursors open until the last row is written. */
#ifndef MSG_EXT_STATEMENT_H
#define MSG_EXT_STATEMENT_H

#include "ext/connection/connection.h"

typedef struct msg_statement {
  int64_t serial; /* This differs for each statement. */
  unsigned cursors;
  bool has_written;       /* xUpdate sets this when it changes or deletes a row. */
  bool has_updated_file;  /* An UPDATE has changed a row of a local store. */
  size_t buffered_writes; /* An UPDATE has added this many writes to the buffer for a server. */
} msg_statement;

/** Tells whether a writing statement of the host is running, of which our writes are a part. */
bool msg_statement_writes(const msg_connection *c);

/** Tells whether no statement has started since the last call for this node, and so whether the
 *  caller is a further query of the same statement. */
bool msg_statement_continues(msg_connection *c, msg_opened *o);

/** xOpen calls this. It returns whether a writing statement has opened the cursor, in which case
 *  xClose must call msg_statement_leave. */
bool msg_statement_join(msg_connection *c);
void msg_statement_leave(msg_connection *c);

#endif
