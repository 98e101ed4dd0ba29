/* document_json.h - BSON as JSON text. document_types.h has the way back. */
#ifndef MSG_MONGO_DOCUMENT_JSON_H
#define MSG_MONGO_DOCUMENT_JSON_H

#include "base/str.h"
#include "store/mongo/format/driver.h"

/** Append the value under the iterator as minified JSON. ObjectIds, dates, binary and the like come
 *  in MongoDB's extended JSON ({"$oid": "..."}); a date is {"$date": ms}. The result is valid
 *  JSON and valid UTF-8 for every BSON value. */
void msg_mongo_json_value(msg_str *out, const bson_iter_t *it);
/* This is the type of msg_mongo_json_is_form, which builds on the functions of this file. */
typedef bool (*msg_mongo_form_test)(const bson_iter_t *document, bool *nomem);
/** Appends a map or an `additional` likewise. Returns true if the text has lost a type, so that
 *  msg_mongo_json_append alone would not restore the value. */
bool msg_mongo_json_content(msg_str *out, const bson_iter_t *it, msg_mongo_form_test is_form);
/** Appends "key":value in a way that loses no type. Each Long and Decimal128 has its form, and a
 *  document whose first key begins with "$" stands in {"$document": ...}. */
void msg_mongo_json_exact_member(msg_str *out, const bson_iter_t *it);

/** Tells whether the first key of a document begins with "$". */
bool msg_mongo_json_has_dollar_key(const bson_iter_t *document);

#endif
