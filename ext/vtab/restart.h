/* restart.h - lets a statement that writes one of our tables in temp wait for the queue's file.
 *
 * If the statement also reads that file, SQLite has begun a read transaction there before xBegin,
 * and that transaction cannot write once another connection has committed. The statement has done
 * nothing yet, so xBegin returns SQLITE_SCHEMA, on which SQLite starts it again. */
#ifndef MSG_EXT_VTAB_RESTART_H
#define MSG_EXT_VTAB_RESTART_H

#include "ext/connection/connection.h"

/** A restart ends the read transaction on the schema only if nothing else keeps it open. */
bool msg_can_restart(sqlite3 *db, const char *schema);
/** Takes the write lock in xBegin. With MSG_BUSY, *restarts tells whether to start again. */
int msg_lock_or_restart(msg_connection *c, msg_opened *o, bool *restarts, msg_err *err);

#endif
