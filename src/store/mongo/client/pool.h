/* pool.h - borrows clients from the pools of a store. */
#ifndef MSG_MONGO_CLIENT_POOL_H
#define MSG_MONGO_CLIENT_POOL_H

#include "store/mongo/client/store.h"
#include "store/mongo/client/timeout.h"

/* The state of the work (work.h) that is running on a client. It is all zero outside a work. */
typedef struct msg_mongo_attempt {
  bool is_running;
  mongoc_client_session_t *session; /* Every command joins this transaction, unless it is NULL. */
  bool again;                       /* Another attempt may succeed if this one fails. */
  bool restarts;                    /* The next attempt gets a new retry deadline. */
  int run_refusals;                 /* See lifecycle/run_writes.c. The next attempt keeps this. */
  size_t run_bytes;                 /* The texts that it adds to the history have this size. */
} msg_mongo_attempt;

/* A client on loan. */
typedef struct msg_mongo_use {
  msg_mongo_store *store;
  mongoc_client_pool_t *pool;
  mongoc_client_t *client;
  msg_mongo_timeout timeout;
  msg_mongo_attempt attempt;
  size_t upload_bytes; /* The next transaction is expected to upload about this much. */
  bool delivers;       /* The caller finds out by itself whether a timeout was an outage. */
  bool is_optional;    /* See msg_session. */
  bool lacks_index;    /* The server has refused the last query, which named an index. */
  bool compensates;    /* The server may finish these writes long after the client's timeout. */
  bool yields;  /* A transaction that meets another fails with MSG_LOCKED, and is not repeated. */
  bson_t *opts; /* This is the last result of msg_mongo_session_opts. */
  /* guarded by the store's mtx */
  struct msg_mongo_use *next, **link; /* link: NULL not in the list */
  int64_t since_ms, look_ms;          /* monotonic */
  bool is_bounded;
} msg_mongo_use;

/** Take a client for operations, waiting at most MSG_MONGO_POOL_MS. `what` begins the error's text.
 *  Each answer may take MSG_MONGO_SOCKET_MS: for looks, which read much, and for threads of ours.
 *  Errors: MSG_UNAVAILABLE none came free; MSG_FORKED. */
int msg_mongo_take(msg_mongo_store *store, const char *what, msg_mongo_use *out, msg_err *err);
/** This does the same for the first `hello` of a store, and leaves the clock to the caller. */
int msg_mongo_take_first(msg_mongo_store *store, bool is_optional, msg_mongo_use *out,
                         msg_err *err);
/** This does the same for a session's call, which msg_health_check may refuse. Only the
 *  checks of a commit are bounded. Other reads wait longer, so that they outlast an election. */
int msg_mongo_take_for_call(const msg_mongo_session *s, const char *what, msg_mongo_use *out,
                            msg_err *err);
/** This does the same for a call that may go without progress for the session's write_timeout_ms
 *  (timeout.h). The thread that takes the client must give it back. */
int msg_mongo_take_bounded(msg_mongo_session *s, const char *what, msg_mongo_use *out,
                           msg_err *err);
/** The same from the pool for cursor threads. */
int msg_mongo_take_cursor(msg_mongo_store *store, const char *what, msg_mongo_use *out,
                          msg_err *err);
/** Replaces the client by one for a long transaction (transaction_leftovers.h). Unless this fails,
 *  the caller must pass the previous client to msg_mongo_give_long. */
int msg_mongo_take_long(msg_mongo_use *u, const char *what, msg_err *err);
void msg_mongo_give_long(msg_mongo_use *u, mongoc_client_t *previous);
/** Lets the next commands run outside the current work and its transaction. The caller resumes the
 *  work by storing the result in u->attempt. */
msg_mongo_attempt msg_mongo_suspend(msg_mongo_use *u);
/** Returns `opts`, which may be NULL, with the session of the current transaction. The result is
 *  valid until the next call or the give. */
bson_t *msg_mongo_session_opts(msg_mongo_use *u, const bson_t *opts);
/** Every write command takes its options from here. This adds a maxTimeMS to those above, which
 *  stops the write on the server when the client no longer waits for it. */
const bson_t *msg_mongo_write_opts(msg_mongo_use *u, const bson_t *opts);
/** Returns the maxTimeMS for the commit of a transaction that starts now. */
int32_t msg_mongo_commit_limit_ms(const msg_mongo_use *u);
/** Makes `u` bounded, with a timeout of its own that starts now. */
void msg_mongo_set_timeout(msg_mongo_use *u, int64_t timeout_ms);
/** Give it back. A use of zeroes is allowed. */
void msg_mongo_give(msg_mongo_use *u);
/** A collection of the store's database by name: mongoc_collection_destroy before the give. */
mongoc_collection_t *msg_mongo_collection(msg_mongo_use *u, const char *name);

#endif
