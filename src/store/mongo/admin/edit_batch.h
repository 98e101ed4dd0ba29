/* edit_batch.h - makes the edits of a unit: see transaction.apply. */
#ifndef MSG_MONGO_ADMIN_EDIT_BATCH_H
#define MSG_MONGO_ADMIN_EDIT_BATCH_H

#include "store/mongo/admin/removal.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/lifecycle/follow_up.h"

/** Makes the edits in transactions of their own. After an error, any of them may have been made.
 *  Errors: MSG_LOCKED if the unit's receipt exists. */
int msg_mongo_edit_in_parts(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                            msg_err *err);

/* This says what the edits of a transaction have affected in each collection. Start with zeroes. */
typedef struct msg_mongo_edited {
  msg_mongo_spots spots;
  msg_mongo_affected *affected;
  msg_mongo_removal removal;
  bool may_be_due;
} msg_mongo_edited;

/** Makes the edits in the transaction of the running work. */
int msg_mongo_edit_within(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          msg_mongo_edited *edited, msg_err *err);
/** Lets the groups and sets go on if that transaction has committed, and clears `edited`. */
void msg_mongo_edit_finish(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_edited *edited,
                           bool has_committed);

#endif
