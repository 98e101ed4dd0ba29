/* consumer.h - the store operations that claim, settle and receive messages. The headers in
 * src/store state their contracts. */
#ifndef MSG_MONGO_CONSUMER_CONSUMER_H
#define MSG_MONGO_CONSUMER_CONSUMER_H

#include "store/mongo/client/store.h"

int msg_mongo_claim(msg_session *, const msg_actor *, const msg_claim *, msg_list *, msg_err *);
int msg_mongo_claimable(msg_session *, const msg_actor *, const msg_claim *, bool *, msg_err *);
int msg_mongo_peek(msg_session *, const msg_actor *, const msg_claim *, int64_t *, msg_err *);
int msg_mongo_settle(msg_session *, const msg_actor *, const msg_settle *, msg_settle_item *,
                     size_t, msg_err *);
int msg_mongo_unseen(msg_session *, const msg_actor *, const msg_unseen *, msg_list *, msg_err *);
int msg_mongo_seen(msg_session *, const msg_actor *, const msg_list *, bool *, msg_err *);
int msg_mongo_seen_soon(msg_session *, const msg_actor *, const msg_list *, bool *, msg_err *);
int msg_mongo_still_unseen(msg_session *, const msg_actor *, const msg_list *, bool *, msg_err *);

#endif
