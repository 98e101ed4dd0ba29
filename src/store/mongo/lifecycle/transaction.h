/* transaction.h - a piece of work as one MongoDB transaction. */
#ifndef MSG_MONGO_TRANSACTION_H
#define MSG_MONGO_TRANSACTION_H

#include "store/mongo/client/pool.h"
#include "store/mongo/client/work.h"

/** Run the work, and again while it meets others, until u->until_ms. A commit whose result
 *  is unknown is repeated. */
int msg_mongo_transact(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                       msg_mongo_work work, void *arg, msg_err *err);

#endif
