/* edits.h - the edits of the open transaction on a server.
 *
 * The buffer has at most one edit for a stored message, into which later ones are folded. An edit
 * of a message that the transaction has sent changes or drops that send. */
#ifndef MSG_ENGINE_OUTBOX_EDITS_H
#define MSG_ENGINE_OUTBOX_EDITS_H

#include "engine/outbox/channel.h"

/* ---- edits.c ---- */

/** Buffers an edit of a message that msg_overlay_find has shown as `scanned`. For a removal, that
 *  needs only its topic, key, group and timestamp besides what every row has.
 *  Errors: MSG_NOTFOUND if the transaction has ended the message; MSG_TOOBIG if the outbox is full;
 *  those of admin.check_edit. */
int msg_channel_edit(const msg_call *call, const msg_actor *actor, const msg_edit *edit,
                     const msg_message *scanned, bool is_checked, msg_err *err);
/** Buffers the failure of the set of a member that is deleted from the outbox. */
int msg_channel_fail_set(msg_channel *channel, const msg_message *member, msg_err *err);
/** Confirms that the unapplied edits with `is_checked` can still be made. Errors: MSG_LOCKED. */
int msg_channel_check_edits(msg_channel *channel, msg_err *err);
/** Returns MSG_LOCKED with the error for such an edit. */
int msg_edit_refuse_late(const msg_edit *edit, msg_err *err);

/* ---- edit_order.c ---- */

/** Lists the queue's unapplied edits in the order of their delivery, and widens their expectations
 *  by what the earlier writes of that delivery do to their jobs. The caller frees the list. */
int msg_channel_order_edits(const msg_channel *channel, msg_write ***out, size_t *n, msg_err *err);

#endif
