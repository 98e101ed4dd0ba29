/* browse_write.h - UPDATE and DELETE of the rows that a msg_browse_table has scanned. */
#ifndef MSG_EXT_BROWSE_WRITE_H
#define MSG_EXT_BROWSE_WRITE_H

#include "ext/vtab/browse.h"

/* The row that an UPDATE or DELETE acts on, with the node through which it was read. */
typedef struct msg_target {
  msg_opened *opened;
  msg_call call;
  const msg_rowid *row;
  msg_expect expect;
} msg_target;

/** Begins the write of a row.
 *  Errors: MSG_NOTFOUND if the rowid is unknown; MSG_MISUSE if it is not clear through which node
 *  the row was read, or msg_safe_updates refuses the statement. */
int msg_target_begin(msg_browse_table *t, sqlite3_value *rowid, const char *verb,
                     msg_target *target, msg_err *err);
/** Reads the row without processed_by, which is costly. Errors: MSG_NOTFOUND if it is gone. */
int msg_target_read(msg_target *target, msg_message *out, msg_err *err);

/** Deletes one row. Errors: MSG_NOTFOUND if it is gone, or no longer as the statement saw it. */
int msg_browse_remove(msg_browse_table *t, sqlite3_value *rowid, msg_err *err);

#endif
