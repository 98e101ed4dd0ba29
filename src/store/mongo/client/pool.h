/* pool.h - borrows clients from the two pools of a store. */
#ifndef MSG_MONGO_CLIENT_POOL_H
#define MSG_MONGO_CLIENT_POOL_H

#include "store/mongo/client/store.h"

/* A client on loan. */
typedef struct msg_mongo_use {
  msg_mongo_store *store;
  mongoc_client_pool_t *pool;
  mongoc_client_t *client;
  int64_t until_ms;   /* monotonic: nothing is tried again after it */
  int64_t timeout_ms; /* A restart of the timeout sets `until_ms` this far ahead. */
  int64_t overdue_ms; /* An error after this monotonic time counts as a timeout. */
  bool bounded;       /* and no answer is waited for */
  bool compensates;   /* The server may finish these writes long after the client's timeout. */
  bool yields; /* A transaction that meets another fails with MSG_LOCKED, and is not repeated. */
  bson_t *write_opts; /* This is the last result of msg_mongo_write_opts. */
  /* guarded by the store's mtx */
  struct msg_mongo_use *next, **link; /* link: NULL not in the list */
  int64_t since_ms, look_ms;          /* monotonic */
} msg_mongo_use;

/** Take a client for operations, waiting at most MSG_MONGO_POOL_MS. `what` begins the error's text.
 *  Each answer may take MSG_MONGO_SOCKET_MS: for looks, which read much, and for threads of ours.
 *  Errors: MSG_UNAVAILABLE none came free; MSG_FORKED. */
int msg_mongo_take(msg_mongo_store *store, const char *what, msg_mongo_use *out, msg_err *err);
/** This does the same for a session's call, which msg_health_check may refuse. Only the
 *  checks of a commit are bounded. Other reads wait longer, so that they outlast an election. */
int msg_mongo_take_for_call(const msg_mongo_session *s, const char *what, msg_mongo_use *out,
                            msg_err *err);
/** The same for a verb whose answers all have to come within the session's write_timeout_ms. Until
 *  the give, no other is taken by this thread. */
int msg_mongo_take_bounded(msg_mongo_session *s, const char *what, msg_mongo_use *out,
                           msg_err *err);
/** The same from the pool for cursor threads. */
int msg_mongo_take_cursor(msg_mongo_store *store, const char *what, msg_mongo_use *out,
                          msg_err *err);
/** Before a command on it: what is left of its time, if that is bounded, bounds the answer. */
void msg_mongo_bound(const msg_mongo_use *u);
/** Every write command takes its options from here. They are `opts`, which may be NULL, and a
 *  maxTimeMS that stops the write on the server when the client no longer waits for it. The result
 *  is valid until the next call or the give. This also calls msg_mongo_bound. */
const bson_t *msg_mongo_write_opts(msg_mongo_use *u, const bson_t *opts);
/** Returns the maxTimeMS for the commit of a transaction that starts now. */
int32_t msg_mongo_commit_limit_ms(const msg_mongo_use *u);
/** Starts the timeout of `u` again, because the call has made progress. A loop that retries
 *  must keep its first deadline, because each attempt can make the same progress again. */
void msg_mongo_restart_timeout(msg_mongo_use *u);
/** Makes `u` bounded, with a timeout of its own that starts now. */
void msg_mongo_set_timeout(msg_mongo_use *u, int64_t timeout_ms);
/** Give it back. A use of zeroes is allowed. */
void msg_mongo_give(msg_mongo_use *u);
/** A collection of the store's database by name: mongoc_collection_destroy before the give. */
mongoc_collection_t *msg_mongo_collection(msg_mongo_use *u, const char *name);

#endif
