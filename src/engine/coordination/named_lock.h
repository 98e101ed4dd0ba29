/* named_lock.h - leased locks with fencing numbers, each kept in one record.
 *
 * The holder is one node in one process, so two processes with the same sender id exclude each
 * other. The record outlives the lease, because it remembers the last fencing number. */
#ifndef MSG_ENGINE_COORDINATION_NAMED_LOCK_H
#define MSG_ENGINE_COORDINATION_NAMED_LOCK_H

#include "engine/node/node.h"

#define MSG_NAMED_LOCK_KIND "lock"

typedef struct msg_named_lock {
  int64_t fence, since_ms, until_ms; /* The times are by the store's clock. */
  int64_t process;                   /* A hash that identifies the holder's process. */
  const char *owner;                 /* Borrowed from the record's body. */
} msg_named_lock;

/** Errors: MSG_CORRUPT. */
int msg_named_lock_decode(const msg_named_record *record, msg_named_lock *out, msg_err *err);

/** Take or renew the lock. Errors: MSG_TIMEOUT if another holder kept it, and those of a wait. */
int msg_named_lock_acquire(msg_node *node, msg_call *call, const char *name, int64_t lease_ms,
                           int64_t wait_ms, int64_t *fence, msg_err *err);
/** Frees the lock if it has this fencing number, whoever holds it. With 0 it must be ours. */
int msg_named_lock_release(msg_node *node, const msg_call *call, const char *name, int64_t fence,
                           bool *released, msg_err *err);

#endif
