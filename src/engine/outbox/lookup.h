/* lookup.h - asking the store for the state of the jobs that a call settles or has claimed. */
#ifndef MSG_ENGINE_OUTBOX_LOOKUP_H
#define MSG_ENGINE_OUTBOX_LOOKUP_H

#include "store/store.h"

/** Reads the items' messages that are in one of `states`, without their values, sorted by id.
 *  Java's locks cost a second query, which a caller that needs a claim's token can spare. */
int msg_lookup_messages(msg_session *session, const msg_settle_item *items, size_t n,
                        unsigned states, bool locks, msg_list *out, msg_err *err);
/** Searches a result of msg_lookup_messages. Returns NULL if the message is not in it. */
const msg_message *msg_lookup_find(const msg_list *sorted, const msg_oid *id);

#endif
