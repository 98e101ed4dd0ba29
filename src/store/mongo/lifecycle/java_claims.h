/* java_claims.h - the claims of jobs that their Java sender deletes at their expiry.
 *
 * The process remembers those that it has made or read. It then knows without a query which of its
 * settlements may leave a dead letter that must move (dead_letters.h).
 *
 * It also keeps the document of each job that it has claimed. If the job is gone after its expiry,
 * while the last confirmed lease still runs, the process inserts it again, so that its worker can
 * go on. Only a removal or an operator who frees the claim can have ended such a lease. Both first
 * leave a tombstone in <messages>_keys, which forbids the insert.
 *
 * Inserting the job lets renewals, steps, runs and dead letters work as for any other job. No job
 * is restored while its acknowledgement is being written, because the sender may delete the
 * finished job before the reply arrives, and a renewal would bring it back. */
#ifndef MSG_MONGO_LIFECYCLE_JAVA_CLAIMS_H
#define MSG_MONGO_LIFECYCLE_JAVA_CLAIMS_H

#include "store/mongo/client/work.h"

/** Notes a message that was read. `doc` is NULL unless this process has just claimed it in the
 *  session's collection. Without memory, the claim stays unknown. */
void msg_mongo_java_claims_note(const msg_mongo_session *s, const msg_message *m,
                                const bson_t *doc);
/** Notes that the item's lease now lasts at least until this time of the server. */
void msg_mongo_java_claims_extended(const msg_mongo_session *s, const msg_settle_item *item,
                                    int64_t until_ms);
/** Turn this on before writing a unit, and off after its follow-up. Meanwhile the jobs that it
 *  acknowledges are not restored, because their sender may have deleted them as finished ones. */
void msg_mongo_java_claims_acknowledging(const msg_mongo_session *s, const msg_unit *unit, bool on);
bool msg_mongo_java_claims_have(const msg_mongo_session *s, const msg_oid *id);
/** Tells whether a claim of the job is known, and its dead letter may move in the write that kills
 *  it. The second function ends that. */
bool msg_mongo_java_claims_move_at_once(const msg_mongo_session *s, const msg_oid *id);
void msg_mongo_java_claims_defer_move(const msg_mongo_session *s, const msg_oid *id);
/** Forgets the item's claim, and tells whether any claim of its job was known. */
bool msg_mongo_java_claims_end(const msg_mongo_session *s, const msg_settle_item *item);
void msg_mongo_java_claims_free(msg_mongo_queue *queue);

/** Inserts the item's job again if its sender has deleted it, and sets *is_stored if it is then in
 *  its collection. For any other job this costs no command. It joins a running work. */
int msg_mongo_java_claims_restore(msg_mongo_session *s, msg_mongo_use *u, const char *node,
                                  const msg_settle_item *item, bool *is_stored, msg_err *err);
/** Writes the tombstones of these jobs. None of their leases lasts beyond until_ms. */
int msg_mongo_java_claims_revoke(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                                 const msg_mongo_ids *ids, int64_t until_ms, msg_err *err);

#endif
