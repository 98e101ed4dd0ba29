/* locking.h - makes named locks on a server follow the host's transaction.
 *
 * A lock is taken at once, so that it protects the transaction, and a rollback takes that back. An
 * unlock waits for the commit, so that the next holder sees the transaction's rows. A local store
 * needs neither, because it writes its locks in the transaction. */
#ifndef MSG_EXT_LOCKING_H
#define MSG_EXT_LOCKING_H

#include "ext/connection/connection.h"

/** Takes or renews a lock, as msg_named_lock_acquire does. */
int msg_locking_acquire(msg_connection *c, msg_opened *o, msg_call *call, const char *name,
                        int64_t lease_ms, int64_t wait_ms, int64_t *fence, msg_err *err);
/** Frees the lock if it has this fencing number, whoever holds it. With 0 it must be ours. */
int msg_locking_release(msg_connection *c, msg_opened *o, const msg_call *call, const char *name,
                        int64_t fence, bool *released, msg_err *err);
/** Returns the fencing number under which the open transaction has unlocked the name, or 0. */
int64_t msg_locking_unlocked_fence(const msg_connection *c, const msg_opened *o, const char *name);

#endif
