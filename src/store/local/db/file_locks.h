/* file_locks.h - keeps a process that has lost its file locks from committing. */
#ifndef MSG_LOCAL_FILE_LOCKS_H
#define MSG_LOCAL_FILE_LOCKS_H

#include "base/err.h"
#include "store/local/db/sqlite.h"

/** Applies base/wal_locks.h to a database that is about to be written. Errors: MSG_MISUSE. */
int msg_local_check_locks(sqlite3 *db, const char *schema, msg_err *err);

/** Lists a connection of our own in base/open_files.h until it closes, and lets it commit only if
 *  msg_local_check_locks passes. Returns SQLite's result code. */
int msg_local_guard_locks(sqlite3 *db, const char *path);

#endif
