/* search_query.h - selects a superset of the documents whose value meets a search. */
#ifndef MSG_MONGO_SEARCH_QUERY_H
#define MSG_MONGO_SEARCH_QUERY_H

#include "model/search.h"
#include "store/mongo/format/driver.h"

/* A server answers only when its batch is full, so a long search without matches would time out.
 * The query therefore also admits a small sample of all documents, and its batches must not be
 * larger than this. */
enum { MSG_MONGO_SEARCH_BATCH = 500 };

/** Returns a filter, or NULL if the search, which may be NULL, has no literal part. `type_path`
 *  names the field that has the value's type. `samples` must be false for PoppyDB. */
bson_t *msg_mongo_search_query(const msg_search *search, const char *type_path, bool samples);

#endif
