/* transaction.h - a piece of work as one MongoDB transaction. */
#ifndef MSG_MONGO_TRANSACTION_H
#define MSG_MONGO_TRANSACTION_H

#include "store/mongo/client/pool.h"
#include "store/mongo/client/work.h"

#define MSG_MONGO_BATCH_MIN 10 /* Fewer documents do not pay for the round trip of a commit. */

/** Runs the work, and again while it meets others, until the retry deadline. A commit whose result
 *  is unknown is repeated. A large work, and a repeat after a kill or a timeout, is a long
 *  transaction (transaction_leftovers.h). That replaces u->client for its duration.
 *  Without a replica set the work runs once, and nothing is atomic. A step that can lose a race
 *  must then repeat itself, with msg_mongo_alone. */
int msg_mongo_transact(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                       msg_mongo_work work, void *arg, msg_err *err);

/** Runs an idempotent work that writes about `n` documents and need not be atomic. A large batch
 *  uses a transaction for speed: the server then replicates and journals it once, instead of a few
 *  documents at a time. It does without one on a server that lets nobody end an orphan. */
int msg_mongo_write_batch(msg_mongo_session *s, msg_mongo_use *u, const char *what, size_t n,
                          msg_mongo_work work, void *arg, msg_err *err);
/** Runs idempotent work in a transaction, unless the server has none or its cache is too small. */
int msg_mongo_write_atomically(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                               msg_mongo_work work, void *arg, msg_err *err);
/** Runs msg_mongo_update on about `n` of the session's messages, and uses a transaction as
 *  msg_mongo_write_batch does. */
int msg_mongo_update_batch(msg_mongo_session *s, msg_mongo_use *u, const char *what, size_t n,
                           const bson_t *filter, const bson_t *change, int64_t *matched,
                           msg_err *err);

#endif
