/* update.h - the parts of an edit of one message that a batch (edit_batch.c) uses too. */
#ifndef MSG_MONGO_ADMIN_UPDATE_H
#define MSG_MONGO_ADMIN_UPDATE_H

#include "store/mongo/client/pool.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/policy_set.h"

/* sq.edit joins the marks of so many updates, the newest first. A repeated delivery thus finds its
 * own mark even if other clients have updated the message since. */
enum { MSG_MONGO_EDIT_MARKS = 8 };

/* A message as an edit has read it. */
typedef struct msg_mongo_target {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const msg_oid *id;
  const msg_update *given;
  msg_update update;          /* This is what `given` means for the message as it was read. */
  msg_message m;              /* If `there` is set, the reader calls msg_mongo_target_clear. */
  bson_t *unchanged;          /* This is the filter of msg_mongo_content_guard. */
  bson_t *types;              /* This is the result of msg_mongo_content_types. */
  const msg_receipt *receipt; /* Unless this is NULL, the edit comes from the outbox. */
  char marks[MSG_MONGO_EDIT_MARKS * MSG_OID_HEX + 1]; /* This is sq.edit. */
  bool is_written; /* The document has the update's mark already. */
  int64_t read_ms; /* The message had its state at this time of the server. */
  bool there;
  bool is_moving; /* This dead letter still has to move (lifecycle/dead_letters.h). */
  bool waits;     /* Its real timestamp is in sq.deliver_at. It may have died waiting. */
  char state[16]; /* This is sq.state, or "" if there is none. */
} msg_mongo_target;

/** This msg_mongo_row_fn fills in a target whose `s` is set. */
int msg_mongo_target_read(void *target, const bson_t *doc, msg_err *err);
void msg_mongo_target_clear(msg_mongo_target *t);
/** Tells whether the message meets the expectation, if it is in this state. */
bool msg_mongo_target_meets(const msg_mongo_target *t, enum msg_state state, msg_expect expect);
/** Sets t->update. Errors: those of admin.update, if the message cannot be changed in that way. */
int msg_mongo_target_prepare(msg_mongo_target *t, msg_err *err);
/** Returns the pipeline of a prepared update, or NULL if that changes nothing. */
bson_t *msg_mongo_target_change(const msg_mongo_target *t);

/** Notes the group and the sets that must go on after the edit. Errors: MSG_NOMEM. */
int msg_mongo_target_note(const msg_mongo_target *t, bool removes, msg_mongo_affected *affected);
/** Makes one edit, wherever its message is. `receipt` may be NULL. An update needs its mark.
 *  Errors: those of admin.update and admin.remove; MSG_LOCKED if the receipt exists. */
int msg_mongo_edit_one(msg_mongo_session *s, msg_mongo_use *u, const msg_policies *policies,
                       const msg_receipt *receipt, const msg_edit *edit, msg_err *err);

#endif
