/* apply.h - the store operations that commit and compensate a host transaction. The headers in
 * src/store state their contracts. */
#ifndef MSG_MONGO_APPLY_H
#define MSG_MONGO_APPLY_H

#include "store/mongo/client/store.h"

int msg_mongo_apply(msg_session *, const msg_actor *, msg_unit *, msg_err *);
int msg_mongo_undo(msg_session *, const msg_actor *, msg_unit *, msg_err *);
int msg_mongo_check_unit(msg_session *, const msg_unit *, msg_err *);

#endif
