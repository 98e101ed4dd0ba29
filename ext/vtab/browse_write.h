/* browse_write.h - UPDATE and DELETE of the rows that a msg_browse_table has scanned.
 *
 * On MongoDB the rows are collected in a batch. SQLite does not say which row is the last, so the
 * batch is written when the statement has written all rows whose rowid it has asked for. If it has
 * asked for more, or fails, the batch is written when a cursor closes. */
#ifndef MSG_EXT_BROWSE_WRITE_H
#define MSG_EXT_BROWSE_WRITE_H

#include "ext/vtab/browse.h"

/* The row that an UPDATE or DELETE acts on, with the node through which it was read. */
typedef struct msg_target {
  msg_opened *opened;
  msg_call call;
  const msg_rowid *row;
  msg_expect expect;
  msg_message m; /* Only msg_target_read fills this in. */
} msg_target;

/** Begins the write of a row, which msg_target_end must finish even after an error.
 *  Errors: MSG_NOTFOUND if the rowid is unknown; MSG_MISUSE if it is not clear through which node
 *  the row was read, or msg_safe_updates refuses the statement. */
int msg_target_begin(msg_browse_table *t, sqlite3_value *rowid, const char *verb,
                     msg_target *target, msg_err *err);
/** Writes the batch, so that a direct edit keeps its place, and then reads target->m.
 *  Errors: MSG_NOTFOUND if the message is gone; those of the batch. */
int msg_target_read(msg_browse_table *t, msg_target *target, msg_err *err);
/** Takes the result of the row's write, and returns that of xUpdate. */
int msg_target_end(msg_browse_table *t, msg_target *target, int rc, msg_err *err);

/** Deletes one row. Errors: MSG_NOTFOUND if it is gone, or no longer as the statement saw it. */
int msg_browse_remove(msg_browse_table *t, sqlite3_value *rowid, msg_err *err);

/** Writes the rest of the batch where no error can be reported, and keeps one for xSync. */
void msg_browse_flush(msg_browse_table *t);
/** These are xSync, xRollbackTo and xRollback. */
int msg_browse_sync(sqlite3_vtab *table);
int msg_browse_rollback_to(sqlite3_vtab *table, int level);
int msg_browse_rollback(sqlite3_vtab *table);

#endif
