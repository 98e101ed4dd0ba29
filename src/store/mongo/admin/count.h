/* count.h - the aggregation that counts messages by state. */
#ifndef MSG_MONGO_ADMIN_COUNT_H
#define MSG_MONGO_ADMIN_COUNT_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/read.h"
#include "store/mongo/lifecycle/locks.h"

/** Count the messages that match `filter` (NULL means all), grouped and sorted by the expression
 *  `key`. Each row has its key in _id. The jobs under `locks`, which may be NULL, are claimed. */
int msg_mongo_count_by(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                       const bson_t *filter, const msg_mongo_locks *locks, const bson_t *key,
                       msg_mongo_row_fn row, void *arg, msg_err *err);
/** Read the numbers of such a row. */
void msg_mongo_count_read(const bson_t *doc, msg_count *out);
/** Returns an expression for a message's state, as msg_mongo_message tells it, but without the
 *  locks. The caller destroys it. */
bson_t *msg_mongo_state_expr(void);
/** Lists the lanes without a live owner. The caller clears *out, also after a failure. */
int msg_mongo_orphaned_lanes(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_places *out);

#endif
