/* plain_path.h - fields of documents by dotted path, none of which goes into an array. Private to
 * store/mongo. */
#ifndef MSG_MONGO_PLAIN_PATH_H
#define MSG_MONGO_PLAIN_PATH_H

#include "store/mongo/format/driver.h"

/** Puts the field there, in its place or behind the others; makes what it is in. NULL: removes the
 *  field. */
void msg_mongo_path_set(bson_t *doc, const char *path, const bson_iter_t *value);
/** Removes the field, and makes nothing. */
void msg_mongo_path_unset(bson_t *doc, const char *path);
/** NULL: missing. */
const bson_iter_t *msg_mongo_path_get(const bson_t *doc, const char *path, bson_iter_t *it);

#endif
