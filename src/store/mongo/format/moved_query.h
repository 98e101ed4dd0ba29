/* moved_query.h - finds jobs by their first ids, also after a move (store/moved_id.h). */
#ifndef MSG_MONGO_FORMAT_MOVED_QUERY_H
#define MSG_MONGO_FORMAT_MOVED_QUERY_H

#include "base/oid.h"
#include "store/mongo/format/driver.h"

/** Returns the condition on `_id` that matches these jobs under either of their ids. */
bson_t *msg_mongo_ids_or_moved(const msg_oid *ids, size_t n);
/** Returns the index of the id by which that condition has found the document, or n. The document
 *  must have its sq.origin. */
size_t msg_mongo_moved_index(const msg_oid *ids, size_t n, const bson_t *doc);

#endif
