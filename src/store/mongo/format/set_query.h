/* set_query.h - filters for the members of sets and for the jobs that wait for them.
 *
 * The caller destroys each result. If `sets` is NULL, any set matches. */
#ifndef MSG_MONGO_FORMAT_SET_QUERY_H
#define MSG_MONGO_FORMAT_SET_QUERY_H

#include "store/mongo/format/query.h"

/** Matches the members that are neither dead nor done. The index sq_member finds them without
 *  reading a finished one. */
bson_t *msg_mongo_unfinished_members(const msg_texts *sets);
/** Matches the members that look done, but whose Java handler still runs under one of the locks. */
bson_t *msg_mongo_locked_members(const msg_texts *sets, const msg_mongo_ids *locks);
bson_t *msg_mongo_dead_members(const msg_texts *sets);
/** Matches the jobs that still wait, by the index sq_waiting. */
bson_t *msg_mongo_waiting_jobs(const msg_texts *sets, int64_t now_ms);

#endif
