/* transaction_leftovers.h - transactions that their clients left open: killed, or cut off, before
 * the commit. The server ends them after a minute, and until then all writes wait that meet what
 * they hold. Who waits long for the server has them ended sooner, by the store's thread.
 *
 * A transaction is ended if its connection is gone, or if it has run no command for
 * MSG_MONGO_SILENT_MS. An upload is silent too. A "long" transaction therefore has an application
 * name of its own, and is ended only if its connection is gone. */
#ifndef MSG_MONGO_TRANSACTION_LEFTOVERS_H
#define MSG_MONGO_TRANSACTION_LEFTOVERS_H

#include "store/mongo/client/cluster.h"
#include "store/mongo/client/pool.h"

#define MSG_MONGO_APPNAME     "sqlite-msg" /* This ends the application name of our clients. */
#define MSG_MONGO_LONG_SUFFIX "-long"
#define MSG_MONGO_SILENT_MS   3000

/** For the store's thread: end them if somebody waits; else *next_ms becomes the time of the next
 *  look, monotonic, if that is sooner. False: there was none. Holds: the store's mtx, which is let
 *  go meanwhile. */
bool msg_mongo_leftovers_try_locked(msg_mongo_store *store, int64_t *next_ms);

/** End these sessions, an array of {id}, and what they have open. */
int msg_mongo_sessions_end(msg_mongo_use *u, const bson_t *lsids, msg_err *err);

/** Asks the cluster once whether it allows the commands that end an orphaned transaction. The
 *  result is MSG_MONGO_ORPHANS_UNKNOWN for as long as the server gives no answer. */
enum msg_mongo_orphans msg_mongo_orphans_support(msg_mongo_use *u);

/** Looks for orphaned transactions now, and ends them. The worker does that for slow calls, but
 *  cannot while it is blocked itself. */
void msg_mongo_leftovers_end(msg_mongo_store *store);

#endif
