/* document_types.h - a user's JSON as BSON, with the types that JSON lacks. */
#ifndef MSG_MONGO_DOCUMENT_TYPES_H
#define MSG_MONGO_DOCUMENT_TYPES_H

#include "base/err.h"
#include "store/mongo/format/driver.h"

/** Appends a map or an `additional` under `key`. Integers become int32 where they fit, and else
 *  int64. The forms $oid, $date, $binary, $numberLong and $numberDecimal become those types.
 *  Args:   types: NULL, or a document whose field `key` has an earlier value. A number keeps the
 *          Long or Decimal128 type at its path there if it fits, and an unchanged form keeps any.
 *  Errors: MSG_INVALID the text is no object or array, or BSON cannot hold it; MSG_NOMEM. */
int msg_mongo_json_append(bson_t *doc, const char *key, const char *text, const bson_t *types,
                          msg_err *err);

/** Appends the members of an object like those of msg_mongo_json_exact_member. Below the top level,
 *  each object whose first key begins with "$" must be a form. The errors are those above. */
int msg_mongo_json_append_exact(bson_t *doc, const char *text, msg_err *err);

/** Tells whether msg_mongo_json_append would take this document's JSON for another type. Sets
 *  *nomem if it cannot tell. */
bool msg_mongo_json_is_form(const bson_iter_t *document, bool *nomem);

#endif
