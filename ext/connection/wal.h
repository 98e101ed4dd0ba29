/* wal.h - reads the state of a file's WAL through the handles that SQLite already has. Opening and
 * closing one of its files here would release the locks of the whole process. */
#ifndef MSG_EXT_CONNECTION_WAL_H
#define MSG_EXT_CONNECTION_WAL_H

#include "ext/connection/connection.h"

typedef struct msg_wal_index {
  int64_t last_commit;
  int64_t needed_bytes; /* The size of the log, or 0 if a checkpoint has copied all of it. */
} msg_wal_index;

/** Read the WAL index without a lock, or return false. The file must be in WAL mode and in normal
 *  locking mode, because the call could otherwise create a -shm file. */
bool msg_wal_read_index(sqlite3 *db, const char *schema, msg_wal_index *out);
/** Tells whether the header of the database file says that it is in WAL mode. */
bool msg_wal_is_enabled(sqlite3 *db, const char *schema);
/** Tells without a system call whether the connection has a WAL open in normal locking mode. */
bool msg_wal_is_shared(sqlite3 *db, const char *schema);
/** Return the size of the WAL or rollback journal that the connection has open, or 0. */
int64_t msg_wal_file_bytes(sqlite3 *db, const char *schema);

#endif
