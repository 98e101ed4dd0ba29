/* put_keys.h - de-duplication: keys remembered for a while, {_id: {t, k}, msg, until}. */
#ifndef MSG_MONGO_PUT_KEYS_H
#define MSG_MONGO_PUT_KEYS_H

#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/mongo/producer/put_replace.h"

#define MSG_MONGO_BATCH_KEYS 1000

/** Enter the keys of the batch within the transaction. An item whose key is remembered, or came
 *  earlier in the batch, is marked existed with the first message's id. So is an item that a later
 *  one replaces. The stored messages that the batch replaces are added to *replaced. */
int msg_mongo_keys_enter(msg_mongo_session *s, msg_mongo_use *u, msg_put *items, size_t n,
                         msg_mongo_replaced *replaced, msg_err *err);
/** Without a transaction a key is entered as `pending`, and the next send with that key stores the
 *  message if it is missing. Call this when the messages are stored. */
int msg_mongo_keys_confirm(msg_mongo_session *s, msg_mongo_use *u, msg_put *items, size_t n,
                           msg_err *err);
/** Sets `existed` and `id` of each item that repeats a stored send, and writes nothing. This sorts
 *  the list, which has at most MSG_MONGO_BATCH_KEYS items. */
int msg_mongo_keys_find(msg_mongo_session *s, msg_mongo_use *u, msg_put **items, size_t n,
                        msg_err *err);
/** Returns MSG_EXISTS for an item whose id another message has, and removes its pending key. */
int msg_mongo_refuse_id(msg_mongo_session *s, msg_mongo_use *u, const msg_put *item, msg_err *err);

#endif
