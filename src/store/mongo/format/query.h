/* query.h - pieces of filters and pipelines that more than one verb uses. */
#ifndef MSG_MONGO_QUERY_H
#define MSG_MONGO_QUERY_H

#include "base/str.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/driver.h"
#include "store/mongo/format/lists.h"
#include "store/mongo/format/template.h"
#include "store/records.h"
#include "store/types.h"

typedef struct msg_mongo_source {
  const char *collection;
  bson_t *stages; /* These are owned. NULL leaves the source out of its union. */
} msg_mongo_source;
typedef msg_mongo_source (*msg_mongo_source_fn)(const void *arg, size_t i);
/** Returns the source `from`, with those up to `to` - 1 appended by $unionWith. */
msg_mongo_source msg_mongo_unite(msg_mongo_source_fn at, const void *arg, size_t from, size_t to);

/** Tells a pipeline from a filter or an update by operators. NULL is no pipeline. */
bool msg_mongo_is_pipeline(const bson_t *doc);

/** Appends a document to an array that has *n items, and destroys the document. */
void msg_mongo_append_item(bson_t *array, uint32_t *n, bson_t *item);
/** Returns {op: [a, b]} for "$and" or "$or", and destroys both. If one is NULL, it returns the
 *  other. */
bson_t *msg_mongo_join(const char *op, bson_t *a, bson_t *b);
/** key: {op: [ids]}, op "$in" or "$nin". */
void msg_mongo_append_ids(bson_t *doc, const char *key, const char *op, const msg_oid *ids,
                          size_t n);
/** key: {$in: [...]} for the names and prefixes of msg_pattern_cover. With `null`, it also matches
 *  a field that is null or missing. */
void msg_mongo_append_cover(bson_t *doc, const char *key, const msg_texts *cover, bool null);
/** Not expired at `now_ms`: delete_at: {$not: {$lte: now}}. */
void msg_mongo_append_alive(bson_t *doc, int64_t now_ms);
/** The same by the server's own clock: $expr. */
void msg_mongo_append_alive_now(bson_t *doc);
/** Matches the messages that have expired by the server's clock, with $expr. */
void msg_mongo_append_expired_now(bson_t *doc);
/** Returns a filter for the messages whose delay, lease or lifetime has ended by the time `ms`. */
bson_t *msg_mongo_due_filter(int64_t ms);
/** Returns a filter for the messages of old Java nodes, which write the topic only into `name`. */
bson_t *msg_mongo_unnamed_filter(void);
/** Nobody took it: processed_by: {$in: [null, []]}. */
void msg_mongo_append_untaken(bson_t *doc);
/** It waits for its removal after an ack, and nobody has requeued it by emptying processed_by. */
void msg_mongo_append_done(bson_t *doc);
/** Any but those: $nor. */
void msg_mongo_append_there(bson_t *doc);
/** Admits every valid topic. The server considers sq_topic and sq_claim only with a condition on
 *  their first key, and then skips from topic to topic. */
void msg_mongo_append_any_topic(bson_t *doc);

/** Returns an expression for the time since which a message has been waiting. That is when it was
 *  due, but not before it was sent, and null if it is not due yet. The caller destroys it. */
bson_t *msg_mongo_waiting_since_expr(void);
/** A text as a regular expression that means itself. */
void msg_mongo_append_quoted(msg_str *regex, const char *text);

/** A msg_mongo_row_fn that adds the documents' _id to a msg_mongo_ids; what is no ObjectId is left
 *  out. Errors: MSG_NOMEM. */
int msg_mongo_note_id(void *ids, const bson_t *doc, msg_err *err);

/** Returns a filter for the records of the range. The caller destroys it. */
bson_t *msg_mongo_record_range(const msg_record_range *range);

#endif
