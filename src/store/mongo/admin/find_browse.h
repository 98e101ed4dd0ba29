/* find_browse.h - a filter as the server sees it: what it has indexes for. Rows of it are to be
 * compared with the filter itself. Pure: no I/O. Private to store/mongo. */
#ifndef MSG_MONGO_FIND_BROWSE_H
#define MSG_MONGO_FIND_BROWSE_H

#include "model/filter.h"
#include "store/mongo/format/driver.h"
#include "store/mongo/lifecycle/locks.h"

/** Each function returns a document that the caller destroys. `may_wait` says that some documents
 *  may have sq.deliver_at. */
bson_t *msg_mongo_browse_query(const msg_filter *f, const msg_mongo_locks *locks, int64_t now_ms,
                               bool may_wait);
/** No index covers sq.state, because every claim would have to update it. For one state, this gives
 *  conditions on indexed fields that the state implies. For several it gives NULL, because a query
 *  that reads their indexes in turn could miss a job that changes its state. */
bson_t *msg_mongo_browse_implied(unsigned states, const msg_mongo_locks *locks, int64_t now_ms);
/** The projection has what the caller reads and what the filter checks. NULL means everything. */
bson_t *msg_mongo_browse_projection(const msg_filter *f);

#endif
