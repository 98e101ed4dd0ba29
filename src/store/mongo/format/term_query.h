/* term_query.h - translates a term into a query. The query matches every document whose message,
 * as document_read.c reads it, meets the term. It may match others too. */
#ifndef MSG_MONGO_TERM_QUERY_H
#define MSG_MONGO_TERM_QUERY_H

#include "model/term.h"
#include "store/mongo/format/driver.h"

/** Returns a query that the caller destroys, or NULL if the server cannot narrow by this term.
 *  `may_wait` says that some documents may have sq.deliver_at. The query knows nothing of the
 *  locks of Java nodes. */
bson_t *msg_mongo_term_query(const msg_term *t, bool may_wait);

#endif
