/* plain_stages.h - what the stages of MongoDB's pipelines make of documents, as far as this room
 * writes them: for servers that cannot compute (plain.h). Private to store/mongo. Pure: no I/O. */
#ifndef MSG_MONGO_PLAIN_STAGES_H
#define MSG_MONGO_PLAIN_STAGES_H

#include "store/mongo/eval/plain_evaluate.h"

/* Owned. */
typedef struct msg_mongo_docs {
  bson_t **at;
  size_t n, cap;
} msg_mongo_docs;

/** Takes the document over. */
void msg_mongo_docs_add(msg_mongo_docs *docs, bson_t *doc);
void msg_mongo_docs_clear(msg_mongo_docs *docs);

/** {$name: how} of these documents. False: none that is known here. s->doc is not looked at. */
bool msg_mongo_stage(const msg_mongo_scope *s, const bson_iter_t *stage, msg_mongo_docs *docs);
/** An update's pipeline on one document. */
void msg_mongo_stages_change(const msg_mongo_scope *s, const bson_t *pipeline, bson_t *doc);

#endif
