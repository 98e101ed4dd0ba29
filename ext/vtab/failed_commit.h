/* failed_commit.h - how a table's xSync fails the host's COMMIT.
 *
 * SQLite rolls back after any error of xSync but plain SQLITE_BUSY, and some drivers do not notice.
 * With the setting failed_commit 'keep', the error therefore has that code. The transaction may
 * have been sent in part, so every further COMMIT fails in the same way until it is rolled back. */
#ifndef MSG_EXT_FAILED_COMMIT_H
#define MSG_EXT_FAILED_COMMIT_H

#include "ext/connection/connection.h"

/** Runs `check` unless a COMMIT of this transaction has failed, and returns the code for xSync. */
int msg_table_sync(sqlite3_vtab *table, int (*check)(sqlite3_vtab *table, msg_err *err));
/** A table with such an xSync calls this in xRollbackTo, and with the level -1 in xRollback. */
int msg_table_forget_failed_commit(sqlite3_vtab *table, int level);

#endif
