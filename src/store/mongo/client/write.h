/* write.h - changes that match what they are for themselves. Private to store/mongo. */
#ifndef MSG_MONGO_WRITE_H
#define MSG_MONGO_WRITE_H

#include "store/mongo/client/pool.h"

/** Update all matching documents, or delete them if `change` is NULL. The reply counts them in `n`.
 *  `opts` may be NULL. PoppyDB gets none of them, and only filters that it can evaluate. */
bool msg_mongo_write(msg_mongo_use *u, const char *collection, const bson_t *filter,
                     const bson_t *change, const bson_t *opts, bson_t *reply, bson_error_t *error);

/** Returns the index that a write with this filter should use, or NULL. */
const char *msg_mongo_write_hint(const bson_t *filter);

#endif
