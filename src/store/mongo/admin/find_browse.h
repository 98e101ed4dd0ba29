/* find_browse.h - a filter as the server sees it: what it has indexes for. Rows of it are to be
 * compared with the filter itself. Pure: no I/O. Private to store/mongo. */
#ifndef MSG_MONGO_FIND_BROWSE_H
#define MSG_MONGO_FIND_BROWSE_H

#include "model/filter.h"
#include "store/mongo/format/driver.h"
#include "store/mongo/lifecycle/locks.h"

/** Append it. `locked`: Java nodes hold some messages, of which no field tells. */
void msg_mongo_browse_append(bson_t *out, const msg_filter *f, bool locked, bool uses_sets);
/** No index covers sq.state, because every claim would have to update it. If `f` asks for one
 *  state, add conditions on indexed fields that this state implies to the finished `filter`. */
void msg_mongo_browse_narrow(bson_t *filter, const msg_filter *f, const msg_mongo_locks *locks,
                             int64_t now_ms);
/** The filter's order, as far as the server can give it. To be destroyed. */
bson_t *msg_mongo_browse_sort(const msg_filter *f);

#endif
