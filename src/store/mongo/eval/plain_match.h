/* plain_match.h - MongoDB's filters, as far as this room writes them: for servers that cannot
 * compute (plain.h). Private to store/mongo. Pure: no I/O. */
#ifndef MSG_MONGO_PLAIN_MATCH_H
#define MSG_MONGO_PLAIN_MATCH_H

#include "store/mongo/eval/plain_evaluate.h"

/** Does s->doc match? */
bool msg_mongo_match(const msg_mongo_scope *s, const bson_t *filter);
/** Is there an $expr in it? */
bool msg_mongo_computes(const bson_t *filter);
/** The filter less what computes, and so that PoppyDB understands it: it matches as much or more.
 */
void msg_mongo_weaken(const bson_t *filter, bson_t *out);

#endif
