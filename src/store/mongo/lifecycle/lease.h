/* lease.h - honours the batch leases of version 0.1.0, which acknowledges a large claim by writing
 * one document. This version creates none.
 *
 *   <queue>_leases: {_id: token, in: collection, ids: those that were to be marked, until}
 *                   and when all of them were acked: done: true, at, mark
 *
 * Its messages bear sq.lease: true. With its ack they are settled, though they show "claimed" until
 * the sweep, at their lease's end, removes them. Whoever changes some of them otherwise breaks it
 * first: unless it is done its document goes, then the flags. A flag without a document means
 * nothing. Groups, lanes and messages with a delete_at have none. */
#ifndef MSG_MONGO_LEASE_H
#define MSG_MONGO_LEASE_H

#include "store/mongo/client/work.h"
#include "store/mongo/format/lists.h"

/** Those that hold messages of this filter are broken. *plain: some of the messages are of none
 *  now, by this call or another's. done, recent (may be NULL): tokens of those that are done, of
 *  which the latter not MSG_MONGO_KEPT_MS ago. */
int msg_mongo_leases_break(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                           const bson_t *which, bool *plain, msg_texts *done, msg_texts *recent,
                           msg_err *err);
/** Break the leases of those of the messages that are claimed. *plain is set as above. */
int msg_mongo_leases_break_ids(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                               const msg_oid *ids, size_t n, bool *plain, msg_err *err);
/** For the sweep: documents go of which no message bears the token any more. */
int msg_mongo_leases_tidy(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Add the ids in a lease's document. */
int msg_mongo_lease_ids(const bson_t *doc, msg_mongo_ids *to, msg_err *err);

#endif
