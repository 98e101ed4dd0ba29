/* template.h - writes filters, updates and pipelines in JSON's syntax, as MongoDB's manual does.
 *
 *   msg_auto_bson *pipeline = MSG_BSON([
 *     {"$match": {"topic": Text(topic), "_id": {"$in": ObjectIds(ids->at, ids->n)}}},
 *     If(limit > 0) {"$limit": Long(limit)},
 *     {"$set": {"sq.owner": Literal(node), "sq.until": Now(lease_ms)}}]);
 *
 * A placeholder takes a C expression. Its value keeps its BSON type, and is never parsed. Every
 * key is an ordinary one, also "$type" or "$date". A number in the template is a 32-bit integer if
 * it fits, and the items of an array are numbered for you. There are two additions to JSON:
 *
 *   If(condition)  leaves out the next member or element unless the condition holds. The arguments
 *                  of its placeholders are evaluated in any case, but pointers may then be NULL.
 *   ...            adds the items of the next object, array or placeholder, as in JavaScript. A
 *                  NULL document has none.
 *
 * tests/mongo/behavior/test_templates.c parses every template of the adapter, and checks that no
 * expression has a Text. */
#ifndef MSG_MONGO_TEMPLATE_H
#define MSG_MONGO_TEMPLATE_H

#include "base/oid.h"
#include "store/mongo/format/driver.h"

/** Returns a new document, or an array such as a pipeline. */
#define MSG_BSON(...)                                                                              \
  msg_mongo_template(bson_new(), #__VA_ARGS__,                                                     \
                     (const msg_template_value[]){MSG_DROP(__VA_ARGS__){0}})
/** Adds members to a document, or elements to an array, and returns it. */
#define MSG_BSON_APPEND(doc, ...)                                                                  \
  msg_mongo_template(doc, #__VA_ARGS__, (const msg_template_value[]){MSG_DROP(__VA_ARGS__){0}})

/** Declares documents that are destroyed when their block ends. They may be NULL. */
#define msg_auto_bson __attribute__((cleanup(msg_mongo_destroy_at))) bson_t

/* A string in a filter or in a plain update. NULL becomes null. */
#define Text(string) MSG_VALUE(MSG_TEMPLATE_TEXT, .text = (string))
/* A string in an expression, where "$x" would otherwise name a field: {"$literal": string}. */
#define Literal(string) MSG_VALUE(MSG_TEMPLATE_LITERAL, .text = (string))
/* A key or a string that is not a user's, such as a field's path, a collection or a mark. */
#define Name(string) MSG_VALUE(MSG_TEMPLATE_NAME, .text = (string))
#define Int32(value) MSG_VALUE(MSG_TEMPLATE_INT32, .int32 = (value))
#define Long(value)  MSG_VALUE(MSG_TEMPLATE_LONG, .int64 = (value))
#define Bool(value)  MSG_VALUE(MSG_TEMPLATE_BOOL, .flag = (value))
#define Date(ms)     MSG_VALUE(MSG_TEMPLATE_DATE, .int64 = (ms))
/* An expression for the server's time plus so many milliseconds. */
#define Now(ms)      MSG_VALUE(MSG_TEMPLATE_NOW, .int64 = (ms))
#define ObjectId(id) MSG_VALUE(MSG_TEMPLATE_ID, .ids = (id))
/* These two are arrays. In an expression, the strings need {"$literal": Texts(at, n)}. */
#define ObjectIds(at, count) MSG_VALUE(MSG_TEMPLATE_IDS, .ids = (at), .n = (count))
#define Texts(at, count)     MSG_VALUE(MSG_TEMPLATE_TEXTS, .texts = (at), .n = (count))
/* A document. Write [...Doc(stages)] for an array. Take also destroys its argument. */
#define Doc(bson)     MSG_VALUE(MSG_TEMPLATE_DOC, .doc = (bson))
#define Take(bson)    MSG_VALUE(MSG_TEMPLATE_TAKE, .taken = (bson))
#define If(condition) MSG_VALUE(MSG_TEMPLATE_IF, .flag = (condition))

/* --- private --------------------------------------------------------------------------------- */

/* A template is used twice: as a string, and as the list of its placeholders' values. For that
 * list, the template becomes the argument of MSG_DROP. Each placeholder closes that call, emits its
 * value and opens another call, which MSG_NOTHING defers until all placeholders are expanded. */
#define MSG_VALUE(type, ...) ) {.kind = (type), __VA_ARGS__}, MSG_DROP MSG_NOTHING() (
#define MSG_DROP(...)
#define MSG_NOTHING()

enum msg_template_kind {
  MSG_TEMPLATE_END,
  MSG_TEMPLATE_TEXT,
  MSG_TEMPLATE_LITERAL,
  MSG_TEMPLATE_NAME,
  MSG_TEMPLATE_INT32,
  MSG_TEMPLATE_LONG,
  MSG_TEMPLATE_BOOL,
  MSG_TEMPLATE_DATE,
  MSG_TEMPLATE_NOW,
  MSG_TEMPLATE_ID,
  MSG_TEMPLATE_IDS,
  MSG_TEMPLATE_TEXTS,
  MSG_TEMPLATE_DOC,
  MSG_TEMPLATE_TAKE,
  MSG_TEMPLATE_IF
};

typedef struct msg_template_value {
  enum msg_template_kind kind;
  size_t n;
  union {
    const char *text;
    int32_t int32;
    int64_t int64;
    bool flag;
    const msg_oid *ids;
    char *const *texts;
    const bson_t *doc;
    bson_t *taken;
  };
} msg_template_value;

/** Adds the template's items to `doc`, and returns it. A malformed template leaves only the key
 *  "$malformedTemplate", so that the server refuses the command instead of running a part of it. */
bson_t *msg_mongo_template(bson_t *doc, const char *text, const msg_template_value *values);

static inline void msg_mongo_destroy_at(bson_t **doc) {
  bson_destroy(*doc);
}

#endif
