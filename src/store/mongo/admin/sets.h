/* sets.h - shows the sets of a queue and their holds. */
#ifndef MSG_MONGO_ADMIN_SETS_H
#define MSG_MONGO_ADMIN_SETS_H

#include "store/mongo/client/pool.h"

/** This is the operation admin.sets of store/admin.h. */
int msg_mongo_sets(msg_session *base, const char *name, msg_set_fn fn, void *arg, msg_err *err);
/** Gives msg_doctor a row for each hold. */
int msg_mongo_holds_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn, void *arg,
                             msg_err *err);

#endif
