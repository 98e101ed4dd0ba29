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

/** Finds the layout of the queue's live Java nodes, or else that of ours. *layout is static.
 *  Errors: as for msg_mongo_open; MSG_MISUSE if no node is alive or they disagree. */
int msg_mongo_detect_layout(const char *uri, const msg_settings *settings, const char **layout,
                            msg_err *err);

#endif
