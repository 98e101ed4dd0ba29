/* change.h - the pipelines that move a message from one state to another. Each is to be destroyed;
 * each keeps fields it does not know. */
#ifndef MSG_MONGO_CHANGE_H
#define MSG_MONGO_CHANGE_H

#include "store/mongo/format/query.h"
#include "store/types.h"

#define MSG_MONGO_DONE_MS 60000 /* A call or a done job outlives its lease by so much. */

/* a settled message stays so long, so that a retry sees it */
#define MSG_MONGO_KEPT_MS        10000
#define MSG_MONGO_OWNER_FIRST_MS 5000 /* See lifecycle/finished.h. */

/** Claim it for `node`. `mortal`: some may have a delete_at, which the claim has to outlive. */
bson_t *msg_mongo_change_claim(const char *node, const char *token, int64_t lease_ms,
                               int64_t max_attempts, bool mortal);
/** Done: stays, for a retry to see, until the sweep after its lease's end. Touches no index, but
 *  for a group's head and a job with a lifetime. */
bson_t *msg_mongo_change_ack(const char *mark);
/** Ready again, whatever its attempts, or dead if it has expired. A delayed broadcast goes out.
 *  What a Java node has marked beside the owner stays that node's: done. */
bson_t *msg_mongo_change_free(const char *mark);
/** The same for a claim that never reached its worker, which therefore is no attempt. */
bson_t *msg_mongo_change_unclaim(const char *mark);
/** The same, but as `how` says, and dead when its attempts have reached the limit. The
 *  limit is the message's own, else that of `how`, else `max_attempts` if `node` owns the claim,
 *  and otherwise the one that the claim recorded.
 *  Without a recorded limit the next claim decides. `node` is NULL in a sweep. */
bson_t *msg_mongo_change_release(const char *mark, const msg_settle *how, const char *node,
                                 int64_t max_attempts);
/** The job notes that it has this signal, and stops waiting for it. */
bson_t *msg_mongo_change_signal(const char *name);
/** The job loses a step, or else the named signal. This always alters the document, so that its
 *  transaction conflicts with a revival. */
bson_t *msg_mongo_change_remove_step(const char *signal);
/** The lease ends at until_ms or, if that is 0, lease_ms from now. */
bson_t *msg_mongo_change_extend(const char *mark, const msg_settle *how);
bson_t *msg_mongo_change_bury(const char *mark, const char *reason);
/** A follower becomes its group's head: ready, or delayed until its time. If `fair` is set, a
 *  delivery time in the past becomes the present. */
bson_t *msg_mongo_change_promote(bool fair);
/** A head becomes a follower: now, or if it is claimed, when it is free again. */
bson_t *msg_mongo_change_yield(void);
/** An expired head becomes a follower, which no claim takes and no sweep promotes. */
bson_t *msg_mongo_change_demote(void);
/** From the dead: ready or delayed; in a group, a follower. A job with wait_for waits again. A job
 *  that is `apart` is always delayed, because the sweep moves no other from there. */
bson_t *msg_mongo_change_redrive(bool apart);
/** The same for a job whose ending is undone. It keeps its attempts, so the next claim makes it a
 *  dead letter if they have reached the limit. */
bson_t *msg_mongo_change_revive(void);
/** A job stops waiting for its set. If it is `apart`, it stays delayed until the sweep moves it. */
bson_t *msg_mongo_change_end_wait(bool apart);

/** Returns the stage that ends a change of a job's wait or lifetime. While a job is claimed, or
 *  waits for a signal beyond its expiry, that time is in sq.life, where no TTL index sees it.
 *  The sweep then finds the job by sq.until. Otherwise the time is in delete_at. */
bson_t *msg_mongo_expiry_stage(void);
/** Returns the stage that ends a change of `timestamp` or of the expiry. It enlarges `ttl` as far
 *  as Java listeners need it (document.h), and then keeps the user's lifetime in sq.ttl. */
bson_t *msg_mongo_ttl_stage(void);
/** Returns the stage that leaves a revived job in <messages>_delayed to the sweep. */
bson_t *msg_mongo_leave_apart_stage(void);
/** Returns an expression for the recipients that a message has once its delay has ended. */
bson_t *msg_mongo_real_recipients(void);

#endif
