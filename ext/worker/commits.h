/* commits.h - tells whether the latest commits to a local store's file were all made by workers.
 *
 * A file in WAL mode numbers its commits. Each busy worker adds the number of its own commit to a
 * range in a record, or starts a new range if the commit before it is not there. Any commit that
 * is missing counts as an application's, so a failure here only causes needless pauses. */
#ifndef MSG_EXT_WORKER_COMMITS_H
#define MSG_EXT_WORKER_COMMITS_H

#include "ext/connection/connection.h"

/** Return the number of the file's latest commit, or -1. The file must be in WAL mode, and shared
 *  with another connection. */
int64_t msg_worker_last_commit(msg_connection *c, const msg_opened *o);
/** Record that the open write transaction is a worker's. */
int msg_worker_record_commit(msg_connection *c, const msg_opened *o, msg_err *err);
/** Tell whether workers have recorded every commit after `from`, up to `to`. */
bool msg_worker_made_commits(msg_connection *c, const msg_opened *o, int64_t from, int64_t to);

#endif
