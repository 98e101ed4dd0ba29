/* wal_locks.h - finds out that this process has lost its locks on a database in WAL mode.
 *
 * POSIX locks belong to a process. Two copies of SQLite in it ignore each other's, and closing any
 * descriptor of a file releases them all. Whoever closes the database next then takes itself for
 * the last user, and deletes the -wal and -shm files, to which this process goes on committing.
 *
 * Each copy of SQLite keeps exactly one descriptor of the -shm file for all of its connections.
 * Only Linux lists descriptors, so nothing is found elsewhere. */
#ifndef MSG_BASE_WAL_LOCKS_H
#define MSG_BASE_WAL_LOCKS_H

#include "base/err.h"

/** Searches the descriptors of the process. The caller must have the database's WAL open.
 *  Errors: MSG_MISUSE if it finds a second copy of SQLite or a deleted -shm file. */
int msg_wal_locks_check(const char *path, msg_err *err);
/** Does the same unless the -shm file is the one that has passed last. That costs one stat. */
int msg_wal_locks_check_if_changed(const char *path, msg_err *err);
/** Tells whether that function has ever failed in this process. */
bool msg_wal_locks_have_failed(void);

#endif
