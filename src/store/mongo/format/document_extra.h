/* document_extra.h - the fields of a document that a message keeps in `extra` (model/extra.h). */
#ifndef MSG_MONGO_DOCUMENT_EXTRA_H
#define MSG_MONGO_DOCUMENT_EXTRA_H

#include "base/err.h"
#include "base/str.h"
#include "store/mongo/format/driver.h"

/** Converts `extra` into the empty document `fields`.
 *  Errors: MSG_INVALID a field is not allowed there, or BSON cannot hold it; MSG_NOMEM. */
int msg_mongo_extra_parse(const char *extra, bson_t *fields, msg_err *err);
/** Appends those of the parsed fields that belong to the subclass, except for its class_name. */
void msg_mongo_extra_append(bson_t *doc, const bson_t *fields);

/** Adds a field to the text of `extra`, unless it is one that cannot be given there. The caller
 *  appends the closing brace to a text that is not empty. */
void msg_mongo_extra_add(msg_str *extra, const bson_iter_t *field);

#endif
