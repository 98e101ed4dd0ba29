/* destination.h - the name by which outbox rows refer to a cluster and database. */
#ifndef MSG_MONGO_DESTINATION_H
#define MSG_MONGO_DESTINATION_H

#include "store/store.h"

/** Returns "host:port,host:port/database" with the hosts sorted, or NULL if memory is out.
 *  Credentials and options are left out, so they may change. The caller frees the text. */
char *msg_mongo_destination(const msg_store *base);

#endif
