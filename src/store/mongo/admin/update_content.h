/* update_content.h - the parts of an edit that concern a job's topic, value and map. */
#ifndef MSG_MONGO_ADMIN_UPDATE_CONTENT_H
#define MSG_MONGO_ADMIN_UPDATE_CONTENT_H

#include "store/mongo/client/pool.h"

/** Returns a filter that matches only while these fields and sq.edit stay as they are. */
bson_t *msg_mongo_content_guard(const bson_t *doc, unsigned fields);
/** If the map is among these fields, returns a copy of the old one, whose types a new one keeps.
 *  The result may be NULL. */
bson_t *msg_mongo_content_types(const bson_t *doc, unsigned fields);
/** Checks the update's content as a send would. Unless only the topic changes, `m` must be whole.
 *  Errors: those of admin.update. */
int msg_mongo_content_check(const msg_mongo_session *s, const msg_message *m, const msg_update *u,
                            msg_err *err);
/** Returns the stage that writes checked content. */
bson_t *msg_mongo_content_stage(const msg_update *u, const bson_t *types);
/** Returns the result of a write, but with our own error if the server has refused a new topic. */
int msg_mongo_content_explain(const msg_mongo_store *store, const msg_update *u, int rc,
                              msg_err *err);

#endif
