/* server.h - what the servers behind a connection string are. Private to store/mongo. */
#ifndef MSG_MONGO_SERVER_H
#define MSG_MONGO_SERVER_H

#include "store/mongo/client/store.h"

/* PoppyDB is Morphium's own server. Each of its transactions copies all its data, so we use none,
 * and `replicated` is false even if it has several members. It has change streams, but no journal.
 *
 * It gets the same queries as MongoDB, so a template must allow for these limits of version 7.0.0:
 * - It refuses $sampleRate and $toHashedIndexKey.
 * - It ignores the localField of a $lookup that has a pipeline.
 * - It reads the whole collection for each $unionWith.
 * - The server's time must come from Now, which the client can replace (clock.h).
 * - $$REMOVE must be the whole value of a field of $set. Inside an object, it makes the document
 *   unreadable. */

/** Meet the first server: sets replicated, sharded and poppydb of the store. This asks
 *  nothing if the pools have had an answer in the last seconds.
 *  Errors: MSG_UNAVAILABLE, MSG_AUTH: the text names hosts and cause; MSG_UNSUPPORTED too old. */
int msg_mongo_server_meet(msg_mongo_store *store, const mongoc_uri_t *uri, bool is_optional,
                          msg_err *err);

#define MSG_MONGO_REPLICA_SET_STEPS                                                                \
  "make it a replica set of one member by restarting it with `mongod --replSet rs0` and running "  \
  "`mongosh --eval \"rs.initiate()\"` once"

/** Fails with MSG_UNSUPPORTED if the session may write and the server is a standalone mongod. The
 *  store must be connected. */
int msg_mongo_server_check(const msg_mongo_session *session, msg_err *err);

#endif
