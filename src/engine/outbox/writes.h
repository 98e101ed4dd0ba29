/* writes.h - buffering units of writes, and asking the store whose a claim is. */
#ifndef MSG_ENGINE_OUTBOX_WRITES_H
#define MSG_ENGINE_OUTBOX_WRITES_H

#include "engine/outbox/channel.h"

/** Buffers the unit, which takes effect when the transaction commits. */
int msg_channel_write(msg_channel *channel, const msg_actor *actor, msg_unit *unit, msg_err *err);
/** Completes a call that has buffered writes from index `first` on and has the result `rc`. It
 *  enlists the transaction, and a failed call leaves none of its writes. */
int msg_txn_end_call(msg_txn *txn, size_t first, int rc, msg_err *err);
/** Returns MSG_TOOBIG, with this remedy, if the buffered writes do not fit into the outbox. */
int msg_channel_check_room(msg_channel *channel, int64_t limit, const char *remedy, msg_err *err);
/** Appends a record change to the buffer of a transaction that is enlisted already. */
int msg_channel_buffer_change(msg_channel *channel, const msg_change *c, msg_err *err);
/** Removes an entry of the outbox when the transaction commits. */
int msg_channel_discard(msg_channel *channel, int64_t file, int64_t seq, int64_t batch,
                        msg_err *err);
/** Tells whether the open transaction has settled the job, or has removed it. */
bool msg_channel_ends_claim(const msg_channel *channel, const msg_oid *id);
/** Reads the claims that the store has on the items' messages, without values, sorted by id. */
int msg_channel_read_claims(msg_channel *channel, const msg_settle_item *items, size_t n,
                            msg_list *out, msg_err *err);
/** Confirms that the settled claims still hold, and extends the leases that are about to end.
 *  Errors: MSG_LOCKED. */
int msg_channel_check_leases(msg_channel *channel, const struct msg_unit_settle *settles,
                             size_t count, msg_err *err);
/** Takes back claims whose call has failed, so that they cost no attempt. This does not wait. */
void msg_channel_undo_claims(msg_channel *channel, const msg_list *claimed);
/** Removes the claimed jobs, from index `from` on, whose ack was waiting in the outbox. */
int msg_channel_drop_acked(msg_channel *channel, const msg_call *call, msg_list *claimed,
                           size_t from, msg_err *err);

#endif
