/* files.h - the files of a connection, and whether the process has its locks on them. */
#ifndef MSG_EXT_CONNECTION_FILES_H
#define MSG_EXT_CONNECTION_FILES_H

#include "ext/connection/connection.h"

/** Tells whether a schema has a file open, and is therefore not in memory. */
bool msg_files_is_open(sqlite3 *db, const char *schema);
/** This looks at the cached schema if there is one, and then starts no read transaction. */
bool msg_files_has_table(sqlite3 *db, const char *schema, const char *name);
/** Brings the connection's entries in base/open_files.h up to date. Errors: MSG_NOMEM. */
int msg_files_list(msg_connection *c, msg_err *err);
void msg_files_unlist(msg_connection *c);
/** Refuses a connection that shares a WAL file with an inherited one, or has done so.
 *  Errors: MSG_FORKED, MSG_NOMEM. */
int msg_files_check_inherited(msg_connection *c, msg_err *err);
/** Applies base/wal_locks.h to the files whose sqlite3_txn_state is at least `state`.
 *  Errors: MSG_MISUSE. */
int msg_files_check_locks(msg_connection *c, int state, msg_err *err);

#endif
