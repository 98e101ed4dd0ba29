/* work.h - a function with several commands that is repeated as a whole. It is written in the same
 * way inside a transaction (lifecycle/transaction.h) and outside, because the server's session
 * travels with the borrowed client (msg_mongo_attempt in pool.h). */
#ifndef MSG_MONGO_WORK_H
#define MSG_MONGO_WORK_H

#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"

/** Each attempt starts from the beginning. */
typedef int (*msg_mongo_work)(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err);

/** Runs an idempotent work without a transaction, and repeats it after a transient error. */
int msg_mongo_alone(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_work work, void *arg,
                    msg_err *err);

#endif
