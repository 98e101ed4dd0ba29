/* mongo_store.h - finds or opens the store of a queue on MongoDB. */
#ifndef MSG_EXT_MONGO_STORE_H
#define MSG_EXT_MONGO_STORE_H

#include "ext/connection/connection.h"

/** Takes a reference to the store. It replaces the layout 'auto' in `settings` by a static text, so
 *  the settings must not own their texts. Only a build with MongoDB has this function. */
int msg_find_mongo_store(msg_connection *c, const char *target, msg_settings *settings,
                         msg_store **out, msg_err *err);

#endif
