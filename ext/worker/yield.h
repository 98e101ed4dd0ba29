/* yield.h - when a worker with a backlog leaves the file's write lock to other connections.
 *
 * SQLite does not queue the connections that wait for a lock. They poll, and a worker that begins
 * its next transaction at once would keep them out until they time out. Workers therefore pause by
 * the monotonic clock, which makes all workers of a machine pause together. */
#ifndef MSG_EXT_WORKER_YIELD_H
#define MSG_EXT_WORKER_YIELD_H

#include "ext/connection/connection.h"

/** Return how long a worker should pause before its next transaction. `busy_ms` is the time since
 *  it last had to wait for a job. Inside a transaction it is what is left of a short pause, for a
 *  worker that has just got the lock and can give it back. */
int64_t msg_worker_yield_ms(msg_connection *c, msg_opened *o, int64_t busy_ms);
/** Return what is left of the short pause that busy workers make at this monotonic time, or 0. */
int64_t msg_worker_short_pause_ms(const msg_opened *o, int64_t now_ms);
/** Predict whether msg_worker_yield_ms will ask for a pause once the open transaction has ended. */
bool msg_worker_expects_pause(const msg_opened *o, int64_t busy_since_ms);
/** Call this after a settlement. If it is a busy worker's, the other workers will not pause for its
 *  commit. Errors: only one that has rolled the transaction back. */
int msg_worker_note_settled(msg_connection *c, const msg_opened *o, msg_err *err);

#endif
