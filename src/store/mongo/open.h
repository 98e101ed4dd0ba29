/* open.h - the front door of the MongoDB store, without libmongoc's headers. */
#ifndef MSG_MONGO_OPEN_H
#define MSG_MONGO_OPEN_H

#include "store/store.h"

#define MSG_MONGO_KEY_MAX 512

/** Which cluster, database and user a connection string means, for the registry: equal strings give
 *  equal keys. No password in it, but a digest of all its options. out: MSG_MONGO_KEY_MAX bytes.
 *  Errors: MSG_INVALID not a connection string, it names no database, or an option is wrong. */
int msg_mongo_identify(const char *uri, char *out, msg_err *err);

/** Makes a store on that cluster and database, without the network. Time limits and concerns are
 *  ours, whatever the string says. Sessions can be opened, but whatever needs the server fails with
 *  MSG_UNAVAILABLE until msg_mongo_connect has succeeded. Errors: MSG_INVALID as above. */
int msg_mongo_open(const char *uri, msg_store **out, msg_err *err);
/** Waits until a server has answered, for at most 5 s. Any thread may call it, also again after a
 *  failure. After a success it returns at once.
 *  Errors: MSG_UNAVAILABLE, MSG_AUTH; MSG_UNSUPPORTED for a server older than 5.0. */
int msg_mongo_connect(msg_store *store, bool is_optional, msg_err *err);

/** Returns the static name of a layout, or that of the default for an unknown one. */
const char *msg_mongo_layout_name(const char *name);
/** Returns the queue's layout if this process knows it, and else NULL. This uses no network. */
const char *msg_mongo_known_layout(const msg_store *store, const msg_settings *settings);

#endif
