/* duplicates.h - which sends of the open transaction the store will drop for their keys. */
#ifndef MSG_ENGINE_OUTBOX_DUPLICATES_H
#define MSG_ENGINE_OUTBOX_DUPLICATES_H

#include "engine/outbox/channel.h"

/** Sets `existed` and `id` if an earlier send of the open transaction makes `put` a duplicate. */
bool msg_channel_find_buffered_duplicate(const msg_channel *channel, msg_put *put);
/** Does what the store's find_duplicate does, and counts the writes of the open transaction and of
 *  the outbox too. In a transaction, it finds only the former while the store is out of reach.
 *  `knows_key` is set if the store has answered. */
int msg_channel_find_duplicate(msg_channel *channel, const msg_call *call, msg_put *put,
                               msg_err *err);
/** Finds out which of the transaction's sends are duplicates. It asks only once for each. */
int msg_channel_resolve_keys(msg_channel *channel, const msg_call *call, msg_err *err);
/** Drops the transaction's duplicates with the topic and key of `m`: those of the message `of`, or
 *  all if that is NULL. After a removal or a replacement, the store would take them for jobs. */
int msg_channel_drop_duplicates(msg_channel *channel, const msg_message *m, const msg_oid *of,
                                msg_err *err);

#endif
