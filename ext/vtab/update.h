/* update.h - UPDATE of msg_messages and msg_jobs. */
#ifndef MSG_EXT_UPDATE_H
#define MSG_EXT_UPDATE_H

#include "ext/vtab/browse_write.h"

/** This xRowid also notes the columns that the scan of an UPDATE has read. */
int msg_update_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out);
/** Changes one row. `argv` has the two rowids of xUpdate, and then MSG_COLUMN_COUNT values. */
int msg_update_row(msg_browse_table *t, sqlite3_value **argv, msg_err *err);

#endif
