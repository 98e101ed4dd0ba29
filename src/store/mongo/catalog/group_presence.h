/* group_presence.h - whether a place has groups at all: one without pays nothing for them. Private
 * to store/mongo. */
#ifndef MSG_MONGO_GROUP_PRESENCE_H
#define MSG_MONGO_GROUP_PRESENCE_H

#include "store/mongo/client/pool.h"

/** The queue has groups / may have. */
void msg_mongo_note_grouped(msg_mongo_session *s);
bool msg_mongo_is_grouped(msg_mongo_session *s);
/** One look whether there is a head, where none was met yet. Errors: as msg_mongo_fail; MSG_BACKEND
 *  also while there are no indexes. */
int msg_mongo_look_grouped(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** The same for a follower, where there is the index sq_group: all heads may have expired while
 *  nobody was there. */
int msg_mongo_look_followers(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);

#endif
