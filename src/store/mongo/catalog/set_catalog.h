/* set_catalog.h - whether a queue uses sets, and which of its collections do.
 *
 * One document in the collection of keys lists every collection that ever got a member or a
 * waiting job. It is written in their transaction, so a snapshot that has a member also lists its
 * collection, which a listing of the database would not guarantee. */
#ifndef MSG_MONGO_CATALOG_SET_CATALOG_H
#define MSG_MONGO_CATALOG_SET_CATALOG_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/work.h"

/** Lists the collections in which these messages can be, if they use sets. */
int msg_mongo_set_places_add(msg_mongo_session *s, msg_mongo_use *u, const msg_put *items, size_t n,
                             msg_err *err);
/** Adds the listed collections to *out. */
int msg_mongo_set_places(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_places *out,
                         msg_err *err);
/** Asks the server whether the queue uses sets, unless queue->uses_sets says so already. */
int msg_mongo_sets_detect(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Tells whether the queue is known to use sets. A node that only acknowledges a member has no
 *  other sign of its set, so this asks the server if a node was announced since it last asked. */
bool msg_mongo_sets_in_use(msg_mongo_session *s, msg_mongo_use *u);

#endif
