#include "store/mongo/client/write.h"

#include "store/mongo/client/plain_swap.h"
#include "store/mongo/client/statement.h"

/* Messages named by a list of ids are found by the index of ids. Left to itself the server tries
 * up to seven plans, and takes an index of Morphium's that the write itself changes. */
const char *msg_mongo_write_hint(const bson_t *filter) {
  return bson_has_field(filter, "_id.$in") ? "_id_" : NULL;
}

bool msg_mongo_write(msg_mongo_use *u, const char *collection, const bson_t *filter,
                     const bson_t *change, const bson_t *opts, bson_t *reply, bson_error_t *error) {
  if (u->store->plain)
    return msg_mongo_swap(u, collection, filter, change, reply, error);
  msg_mongo_statement all = {filter, change, MSG_MONGO_WRITE_MANY, msg_mongo_write_hint(filter)};
  return msg_mongo_statement_run(u, collection, all, opts, reply, error);
}
