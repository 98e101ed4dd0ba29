/* write.h - changes that match what they are for themselves. Private to store/mongo. */
#ifndef MSG_MONGO_WRITE_H
#define MSG_MONGO_WRITE_H

#include "store/mongo/client/pool.h"

/** update_many; delete_many where `change` is NULL. `opts` may be NULL; what a plain server has no
 *  use for: a session, a concern. */
bool msg_mongo_write(msg_mongo_use *u, const char *collection, const bson_t *filter,
                     const bson_t *change, const bson_t *opts, bson_t *reply, bson_error_t *error);

/* Several updates as one command, in no order. */
typedef struct msg_mongo_updates {
  msg_mongo_use *u;
  const char *collection;
  mongoc_collection_t *c;
  mongoc_bulk_operation_t *bulk;
  /* on a server that computes nothing each is made at once */
  int64_t matched;
  bool failed;
  bson_t reply;
  bson_error_t error; /* of the first that failed */
} msg_mongo_updates;

/** `session`: options of a transaction; NULL: none. To be ended. */
void msg_mongo_updates_begin(msg_mongo_updates *l, msg_mongo_use *u, const char *collection,
                             const bson_t *session);
/** `one`: the filter matches one at most. False: it is none that can be sent. */
bool msg_mongo_updates_add(msg_mongo_updates *l, const bson_t *filter, const bson_t *change,
                           bool one, bson_error_t *error);
/** reply: {nMatched, ...}, to be destroyed. */
bool msg_mongo_updates_run(msg_mongo_updates *l, bson_t *reply, bson_error_t *error);
void msg_mongo_updates_end(msg_mongo_updates *l);

#endif
