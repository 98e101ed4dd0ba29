/* ops.h - the operation table of a MongoDB store. */
#ifndef MSG_MONGO_OPS_H
#define MSG_MONGO_OPS_H

#include "store/store.h"

extern const struct msg_store_ops msg_mongo_ops;

#endif
