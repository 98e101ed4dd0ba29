/* status.h - answers to morphium.status_info, by which Java registries know who lives. Private to
 * store/mongo. */
#ifndef MSG_MONGO_STATUS_H
#define MSG_MONGO_STATUS_H

#include "store/mongo/client/store.h"
#include "store/mongo/format/lists.h"
#include "store/mongo/membership/status_answers.h"

/** The message `id` asks for the status: every node of this process on the queue answers and marks
 *  it, but for its sender. `settings` as the watch has them. */
int msg_mongo_status_answer(msg_mongo_session *s, const msg_settings *settings, const msg_oid *id,
                            msg_err *err);
/** Without a change stream: queries for status requests and answers those that are not in *known.
 *  *known then holds the requests that exist. After a failure the next call tries again. */
void msg_mongo_status_poll(msg_mongo_session *s, const msg_settings *settings,
                           msg_mongo_ids *known);

#endif
