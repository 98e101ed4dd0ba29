/* run_document.h - converts a run to its document and back.
 * docs/internals/storage.md lists the fields. */
#ifndef MSG_MONGO_FORMAT_RUN_DOCUMENT_H
#define MSG_MONGO_FORMAT_RUN_DOCUMENT_H

#include "model/run.h"
#include "store/mongo/format/driver.h"

/** Append the field `name` with the _id of a run, "<id>/<key>". The runs of one job are therefore
 *  adjacent in the index of _id, and need no index of their own. */
void msg_mongo_append_run_id(bson_t *doc, const char *name, const msg_oid *id, const char *key);
/** Returns the condition on _id that selects the runs of one job. */
bson_t *msg_mongo_run_ids(const msg_oid *id);

/** Append every field of the run but its _id. Each value or text is cut to `max_bytes`.
 *  Errors: MSG_NOMEM. */
int msg_mongo_run_document(const msg_run *run, int64_t keep_ms, size_t max_bytes, bson_t *doc,
                           msg_err *err);

/* A run that was read. It borrows from its document, and from the values here. */
typedef struct msg_mongo_run {
  msg_run run;
  msg_value error, detail;
} msg_mongo_run;

/** Clear *out afterwards, also after an error. Errors: MSG_NOMEM; MSG_CORRUPT if it is no run. */
int msg_mongo_run_read(const bson_t *doc, msg_mongo_run *out, msg_err *err);
void msg_mongo_run_clear(msg_mongo_run *read);

#endif
