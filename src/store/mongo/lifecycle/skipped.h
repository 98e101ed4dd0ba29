/* skipped.h - which subscriptions would have skipped an expired broadcast because of its value.
 * The sweep decides this before it deletes, so that the counters need not keep any value. */
#ifndef MSG_MONGO_SKIPPED_H
#define MSG_MONGO_SKIPPED_H

#include "store/mongo/client/events.h"
#include "store/mongo/client/read.h"

/** Note those subscriptions in the envelopes. Values are read only if the queue has a match. */
int msg_mongo_note_skipped(msg_mongo_session *s, msg_mongo_use *u,
                           const msg_mongo_documents *envelopes, msg_err *err);
bool msg_mongo_was_skipped(const bson_t *envelope, const char *node, const char *pattern);

#endif
