/* dead_letters.h - moves the dead letter of a Java sender's job to an id that the sender does not
 * delete (store/moved_id.h).
 *
 * The write that kills such a job sets sq.moving, and makes it due for the sweep. One transaction
 * inserts the copy, gives it the steps, the signals and the key, and deletes the original. If a
 * worker settles the job, that is the transaction of the write, so the sender cannot come between.
 * A server without transactions takes the steps in that order, and each of them can be repeated.
 *
 * A revival first moves a dead letter that still has sq.moving. If it cannot, the job does not get
 * sq.own, because the sender will delete it under its first id. */
#ifndef MSG_MONGO_LIFECYCLE_DEAD_LETTERS_H
#define MSG_MONGO_LIFECYCLE_DEAD_LETTERS_H

#include "store/mongo/client/work.h"

/** Tells whether the job of a document with `timing_out` and sq.own would have to move. */
bool msg_mongo_sender_deletes(const bson_t *job);
/** Moves those of the jobs in the session's collection that have sq.moving. This queries the
 *  server unless n is 0, so pass only jobs that may have it. */
int msg_mongo_dead_letters_move(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *ids,
                                size_t n, msg_err *err);
/** Does the same in the running transaction, if there is one and the collection is no lane. If a
 *  move is refused, the transaction runs again and leaves that job to the function above. */
int msg_mongo_dead_letters_move_within(msg_mongo_session *s, msg_mongo_use *u,
                                       const msg_mongo_ids *ids, msg_err *err);

#endif
