/* quarantine.h - sets aside a document that cannot be delivered, so that its topic goes on.
 *
 * Such a document becomes a dead letter. If it cannot be updated, this process leaves it out of its
 * queries instead. The latest case is reported in the log and by msg_doctor. */
#ifndef MSG_MONGO_QUARANTINE_H
#define MSG_MONGO_QUARANTINE_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"

/** Make the document a dead letter unless somebody has taken it; skip it if that update fails.
 *  Errors: those of the update that are not the document's fault. */
int msg_mongo_quarantine(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *id,
                         const char *cause, msg_err *err);
/** Leave the document unchanged, and skip it while the store is open. Errors: MSG_NOMEM. */
int msg_mongo_quarantine_skip(msg_mongo_store *store, msg_mongo_place *place, const msg_oid *id,
                              const char *cause, msg_err *err);
/** Exclude the skipped documents from a filter that has no top-level "$nor". */
void msg_mongo_append_not_skipped(bson_t *filter, const msg_mongo_session *s);

/** Report that a document was ignored because its _id is not an ObjectId. */
void msg_mongo_quarantine_foreign_id(msg_mongo_store *store);

#endif
