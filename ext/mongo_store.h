/* mongo_store.h - finds or opens the store of a queue on MongoDB. */
#ifndef MSG_EXT_MONGO_STORE_H
#define MSG_EXT_MONGO_STORE_H

#include "ext/connection/connection.h"

typedef struct msg_mongo_joined {
  msg_store *store; /* The caller gets a reference to this, and owns the session. */
  msg_session *session;
  bool knows_queue; /* See msg_channel. */
} msg_mongo_joined;

/** Opens a session and lets it join the queue. An offline node leaves that to a later call, and so
 *  does one whose file knows the queue if the server is silent. This replaces the layout 'auto' in
 *  `settings` by a static text, so the settings must not own their texts. Only a build with MongoDB
 *  has this function. */
int msg_join_mongo_queue(msg_connection *c, const char *target, msg_settings *settings,
                         msg_mongo_joined *out, msg_err *err);

#endif
