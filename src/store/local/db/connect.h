/* connect.h - decides whether a second connection may open a database of the host, and opens it.
 * All our connections to a user's file are opened here, and the packages ask through msg_file. */
#ifndef MSG_LOCAL_CONNECT_H
#define MSG_LOCAL_CONNECT_H

#include "base/str.h"
#include "store/local/db/sqlite.h"

/** Returns the name of the VFS of a database, or "" if there is no such database. */
const char *msg_local_vfs(sqlite3 *host, const char *schema);

/** Returns a static text that says why the way in which the host opened the database rules out a
 *  second connection, or NULL. The answer holds until the database is detached. */
const char *msg_local_lasting_refusal(sqlite3 *host, const char *schema);

/** Does the same, and also considers the locking mode, which the host can change at any time.
 *  No SQL is run on a host that is `closing`. */
const char *msg_local_refusal(sqlite3 *host, const char *schema, bool closing);

/** Appends the URI that opens `path` through `vfs`. */
void msg_local_append_uri(msg_str *out, const char *path, const char *vfs);

/** Opens a connection for one thread, and returns SQLite's result code. An `immutable` one takes
 *  no locks, and any other gets msg_local_guard_locks. The caller closes *out even after a
 *  failure. */
int msg_local_open_file(const char *path, const char *vfs, bool writable, bool immutable,
                        sqlite3 **out);

#endif
