/* poppydb_query.h - rewrites what a template has built for PoppyDB. */
#ifndef MSG_MONGO_POPPYDB_QUERY_H
#define MSG_MONGO_POPPYDB_QUERY_H

#include "store/mongo/format/template.h"

/** Copies a filter, or else a pipeline, command or options. Each Now then counts from `now_ms`,
 *  and a filter for an _id may get an empty $and, with which PoppyDB uses its index. */
bson_t *msg_mongo_poppydb_query(const bson_t *doc, bool is_filter, int64_t now_ms);

#endif
