/* commit.h - what happens to the buffered writes when the host's transaction ends. */
#ifndef MSG_ENGINE_WRITE_COMMIT_H
#define MSG_ENGINE_WRITE_COMMIT_H

#include "engine/outbox/channel.h"

/** The last step before the host commits. It runs again if a busy COMMIT is retried. */
int msg_txn_prepare(msg_txn *txn, msg_err *err);
/** The host has committed. Waits for the delivery, unless the commit is deferred or offline. */
void msg_txn_commit(msg_txn *txn);
/** The host has rolled back to a savepoint at which the buffer held `writes`. */
void msg_txn_rollback_to(msg_txn *txn, size_t writes);
void msg_txn_rollback(msg_txn *txn);

#endif
