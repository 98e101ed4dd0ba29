/* shard_keys.h - what msg_doctor says about the shard keys of a queue. */
#ifndef MSG_MONGO_ADMIN_SHARD_KEYS_H
#define MSG_MONGO_ADMIN_SHARD_KEYS_H

#include "store/admin.h"
#include "store/mongo/client/pool.h"

/** Gives a row for each sharded collection of the queue, with advice if its key is unsupported. */
int msg_mongo_shard_keys_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                  void *arg, msg_err *err);

#endif
