/* open.h - the front door of the MongoDB store, without libmongoc's headers. */
#ifndef MSG_MONGO_OPEN_H
#define MSG_MONGO_OPEN_H

#include "store/store.h"

#define MSG_MONGO_KEY_MAX 512

/** Which cluster, database and user a connection string means, for the registry: equal strings give
 *  equal keys. No password in it, but a digest of all its options. out: MSG_MONGO_KEY_MAX bytes.
 *  Errors: MSG_INVALID not a connection string, it names no database, or an option is wrong. */
int msg_mongo_identify(const char *uri, char *out, msg_err *err);

/** A store on that cluster and database. Time limits and concerns are ours, whatever the string
 *  says. Blocks: until a server answered, at most 5 s.
 *  Errors: MSG_INVALID as above; MSG_UNAVAILABLE, MSG_AUTH: text with hosts and cause;
 *          MSG_UNSUPPORTED a server older than 5.0. */
int msg_mongo_open(const char *uri, msg_store **out, msg_err *err);

/** The first half of msg_mongo_open, which uses no network. Sessions can be opened, but whatever
 *  needs the server fails with MSG_UNAVAILABLE until msg_mongo_connect has succeeded. */
int msg_mongo_open_unconnected(const char *uri, msg_store **out, msg_err *err);
/** The second half. Any thread may call it, also again after a failure. After a success it returns
 *  at once. */
int msg_mongo_connect(msg_store *store, msg_err *err);

/** Returns the static name of a layout, or that of the default for an unknown one. */
const char *msg_mongo_layout_name(const char *name);
/** Returns the queue's layout if this process knows it, and else NULL. This uses no network. */
const char *msg_mongo_known_layout(const msg_store *store, const msg_settings *settings);
/** Connects the store, and finds the queue's layout for a node that names none. *layout is static.
 *  Errors: those of msg_mongo_open and of membership.join. */
int msg_mongo_ask_layout(msg_store *store, const msg_settings *settings, const char **layout,
                         msg_err *err);

#endif
