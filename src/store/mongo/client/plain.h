/* plain.h - reading from a server that computes nothing (store->plain): it finds, and the rest is
 * done here. What is read is whole, so that much of it takes long. Private to store/mongo. */
#ifndef MSG_MONGO_PLAIN_H
#define MSG_MONGO_PLAIN_H

#include "store/mongo/client/pool.h"
#include "store/mongo/eval/plain_stages.h"

/** As mongoc_collection_find_with_opts. */
mongoc_cursor_t *msg_mongo_plain_find(msg_mongo_use *u, const char *collection,
                                      const bson_t *filter, const bson_t *opts);
/** As mongoc_collection_aggregate. */
mongoc_cursor_t *msg_mongo_plain_aggregate(msg_mongo_use *u, const char *collection,
                                           const bson_t *pipeline);

/** The server's time, by which $$NOW is judged. */
int64_t msg_mongo_plain_now_ms(msg_mongo_use *u);
/** Add what matches. NULL, or a cursor that knows why not: the caller's. */
mongoc_cursor_t *msg_mongo_plain_read(msg_mongo_use *u, const msg_mongo_scope *s,
                                      const char *collection, const bson_t *filter,
                                      const bson_t *opts, msg_mongo_docs *docs);

#endif
