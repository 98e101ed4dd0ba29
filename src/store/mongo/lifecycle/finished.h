/* finished.h - remembers the jobs that this process has claimed, so that it removes them itself.
 *
 * Any sweep removes a finished job once its `sq.until` has passed. But all processes would find the
 * same jobs and abort each other's transactions. An acknowledgement therefore sets that time
 * MSG_MONGO_OWNER_FIRST_MS later than needed, and the process that claimed the job comes first.
 * A job that is missed here, for example because its lease was extended, is left to the sweeps. */
#ifndef MSG_MONGO_LIFECYCLE_FINISHED_H
#define MSG_MONGO_LIFECYCLE_FINISHED_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/pool.h"

/** Remember jobs that this process has just claimed. */
void msg_mongo_finished_expect(msg_mongo_session *s, const msg_message *claimed, size_t n);
/** Remove a batch of this process's jobs from the session's collection, if their time has come. */
int msg_mongo_finished_remove(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Do that in all collections of the queue, until the monotonic time at most. */
void msg_mongo_finished_remove_all(msg_mongo_session *s, int64_t until_ms);
/** Remove those of the jobs that are done, and have been kept for long enough. */
int msg_mongo_remove_done(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids,
                          msg_err *err);

#endif
