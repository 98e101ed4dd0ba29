/* overlay.h - lets a transaction on a server read its own sends and edits. */
#ifndef MSG_ENGINE_OUTBOX_OVERLAY_H
#define MSG_ENGINE_OUTBOX_OVERLAY_H

#include "engine/outbox/channel.h"

/** Does what admin.find does on the call's session. If the call has a channel, the rows are as the
 *  writes that the open transaction has made so far would leave them. */
int msg_overlay_find(const msg_call *call, const msg_filter *filter, msg_find **out, msg_err *err);
/** Reads one message in that way, with the flags of `filter`, which must have no ids.
 *  Errors: MSG_NOTFOUND. */
int msg_overlay_get(const msg_call *call, msg_filter filter, const msg_oid *id, msg_message *out,
                    msg_err *err);
/** Returns the filter with which msg_overlay_get leaves out the payload. With `durable`, the store
 *  shows only what a failover cannot undo. */
msg_filter msg_overlay_state_filter(bool durable);
/** Tells whether a send of the transaction replaces the message. `send` is the write that sends
 *  that message, or NULL if the store has it. */
bool msg_overlay_is_replaced(const msg_channel *channel, const msg_message *m,
                             const msg_write *send);
/** Returns the message of a send or an update as a scan shows it. This borrows from the write. */
msg_message msg_overlay_view(const msg_write *w, int64_t now_ms);

#endif
