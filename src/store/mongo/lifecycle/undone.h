/* undone.h - counts claims that the host rolled back. */
#ifndef MSG_MONGO_LIFECYCLE_UNDONE_H
#define MSG_MONGO_LIFECYCLE_UNDONE_H

#include "store/mongo/client/store.h"

void msg_mongo_claims_undone(msg_store *, const msg_oid *ids, size_t n);
/** Are there rolled-back deliveries? Cheap. */
bool msg_mongo_undone_any(msg_mongo_store *store);
/** Rolled-back deliveries of one message; they are forgotten. */
int32_t msg_mongo_undone_take(msg_mongo_store *store, const msg_oid *id);

#endif
