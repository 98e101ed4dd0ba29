/* lapsed.h - claims whose job has returned to the queue without its worker giving it back.
 *
 * msg_store_lapsed remembers such a claim for at least a day, with the job's attempts, delivery
 * time and redrives. A row applies only while the job is ready and these are unchanged, so a claim
 * need not touch the table. A refund may change none of them, so it takes the row's token.
 *
 * These functions run inside a msg_local_write with `many`. */
#ifndef MSG_LOCAL_LAPSED_H
#define MSG_LOCAL_LAPSED_H

#include "store/local/lifecycle/move.h"

/* This SQL creates the table unless it exists. */
extern const char msg_local_lapsed_sql[];

/** Do what msg_local_item_free does to a claimed job, and remember its claim. */
int msg_local_item_lapse(msg_local_session *s, msg_local_item *item, int64_t now_ms, msg_err *err);

/** Tell whether the last attempt of a job that is about to be claimed has lapsed. */
int msg_local_lapsed_last(msg_local_session *s, const msg_message *job, bool *out, msg_err *err);

/** Keep the lapsed claim of a job, if there is one, from being restored. */
int msg_local_lapsed_forget(msg_local_session *s, int64_t seq, msg_err *err);

/** Restore the remembered claim that `named` refers to, with a lease until end_ms. If end_ms is 0,
 *  this only tells whether the claim could be restored.
 *  Errors: MSG_NOTFOUND if there is none, or its job is no longer ready. */
int msg_local_lapsed_restore(msg_local_session *s, const msg_actor *actor,
                             const msg_settle_item *named, int64_t now_ms, int64_t end_ms,
                             msg_err *err);

#endif
