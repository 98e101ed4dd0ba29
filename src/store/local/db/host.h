/* host.h - what a host lends to the local store, and the store's front door. */
#ifndef MSG_LOCAL_HOST_H
#define MSG_LOCAL_HOST_H

#include "store/local/db/sqlite.h"
#include "store/store.h"

/* A connection and the schema of it that holds the messages. Lent by ext/ for the length of each
 * call. */
struct msg_host {
  sqlite3 *db;
  const char *schema;             /* "main" or an attached name */
  bool (*interrupted)(void *arg); /* probe between busy slices; NULL: never */
  void *arg;
  /* This makes the host call msg_local_prepare_commit before its open transaction commits. If it
   * is NULL, a later sweep does that work. */
  int (*enlist)(void *arg, msg_err *err);
  /* This does the same more cheaply, and makes the host call msg_local_committed after the commit.
   * If it is NULL or fails, waiters rely on their slow poll, and no lifetime restarts. */
  int (*follow_commit)(void *arg, msg_err *err);
  /* This returns the first session that the connection has open on the store. It may be NULL. */
  msg_session *(*first_session)(void *arg, const msg_store *store);
  /* All hosts of one connection share this list of its open scans (move.h). It may be NULL. */
  struct msg_local_scan **scans;
};

/** Identity of the file behind host: "local:<device>:<inode>:<locking>", or
 * "local:memory:<pointer>" for a database without a file (one per connection and schema). Hosts
 * that lock one file in different ways get different stores. out: at least 96 bytes. Errors:
 * MSG_INVALID no such schema, or temp. */
int msg_local_identify(msg_host *host, char *out, msg_err *err);

/** A store on that file (path and VFS are read from the host; the host itself is not kept). Touches
 * nothing. */
int msg_local_open(msg_host *host, msg_store **out, msg_err *err);

/** A session of its own acts for a host from now on: it writes as durably as the host, checkpoints
 *  where the host would, leaves in the file what the host leaves, and is interrupted when the host
 *  is. `host` is borrowed until the session is closed. */
void msg_local_act_for(msg_session *own, msg_host *host);
/** Prepare a session of its own for a background thread. It checkpoints as the host does at this
 *  moment, and commits with at least synchronous = FULL. `host` is not kept. */
int msg_local_write_for(msg_session *own, msg_host *host, msg_err *err);

/** Do what a lent session has put off until the end of the host's transaction. */
int msg_local_prepare_commit(msg_session *lent, msg_err *err);
/** Wake the waiters of all processes if the session's committed writes may concern them. */
void msg_local_committed(msg_session *session);

/** Let the leases of this process outlast it, if `lent` is its last session on the file and will
 *  close. Closing does that too, but by a new connection, which the host may be locking out. */
void msg_local_keep_leases(msg_session *lent);
/** The same for a process that exits with open sessions. It waits for the write lock. */
void msg_local_keep_leases_at_exit(msg_store *store);

/* What the host's authorizer says about our tables. */
typedef struct msg_rights {
  bool known; /* the tables are there: it could be asked */
  bool all;   /* it forbids nothing there: no READ, INSERT, UPDATE or DELETE */
} msg_rights;

/** Ask it, by compiling alone. What it forbids is a verb's own to report; what it ignores nobody
 *  would ever hear of. Errors: MSG_AUTH it ignores something; MSG_NOMEM; MSG_INTERRUPTED;
 *  MSG_BUSY the schema cannot be read now. */
int msg_local_rights(sqlite3 *db, const char *schema, msg_rights *out, msg_err *err);

/** Use this instead of msg_local_rights before the first send of a session. It asks only about the
 *  tables of a simple send, and the send asks about the others if it needs them. That lasts until
 *  the next msg_local_unchanged. The errors are the same. */
int msg_local_defer_rights(msg_session *lent, msg_err *err);

/** Did SQLite keep what a lent session compiled, since the last call? Not after another authorizer
 *  was set, among other things. False at first, and after session_release. */
bool msg_local_unchanged(msg_session *lent);

/** Tells whether the node's participant row is gone, as it is after the tables were emptied. It
 *  returns false if that cannot be read now. */
bool msg_local_participant_missing(msg_session *session, const char *node);

/** Is the store's own file still under the lent connection? *gone: it is not where it was, for
 *  nobody. Errors: MSG_UNAVAILABLE the file was replaced or moved, or the schema was detached, or
 *  attached again to another file. */
int msg_local_check(msg_host *host, const msg_store *store, bool *gone, msg_err *err);

#endif
