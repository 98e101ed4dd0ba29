/* cluster.h - the connection pools that all queues of a process share for one MongoDB cluster.
 *
 * The pools outlive their last user for a while, so a host that opens one SQLite connection per
 * request does not connect and authenticate each time. A child made by fork() never touches its
 * parent's pools. Every function may be called from any thread. */
#ifndef MSG_MONGO_CLIENT_CLUSTER_H
#define MSG_MONGO_CLIENT_CLUSTER_H

#include "store/mongo/client/clock.h"

/* How long a store asks the pools to stay connected after it closes. */
#define MSG_MONGO_LINGER_MS 10000

enum msg_mongo_server_kind {
  MSG_MONGO_UNKNOWN, /* No usable server has answered yet, or a command has failed to reach it. */
  MSG_MONGO_STANDALONE,
  MSG_MONGO_REPLICA_SET,
  MSG_MONGO_SHARDED,
  MSG_MONGO_POPPYDB
};

/* This says whether the server lets us end orphaned transactions (transaction_leftovers.h). */
enum msg_mongo_orphans { MSG_MONGO_ORPHANS_UNKNOWN, MSG_MONGO_ORPHANS_END, MSG_MONGO_ORPHANS_STAY };

typedef struct msg_mongo_cluster {
  mongoc_client_pool_t *operations, *cursors;
  mongoc_client_pool_t *_Atomic long_transactions; /* This is NULL until it is needed. */
  bool poppydb;             /* The pools send no heartbeats, which PoppyDB refuses. */
  _Atomic uint64_t process; /* This is a hash of PoppyDB's id for its process, or 0 if unknown. */
  _Atomic enum msg_mongo_server_kind kind;
  _Atomic enum msg_mongo_orphans orphans;
  /* A failed login counts as an outage until this monotonic time. It is 0 before the first login,
   * and MSG_NEVER from each successful operation to the next failed login. */
  _Atomic int64_t login_grace_until_ms;
  msg_mongo_clock clock;
} msg_mongo_cluster;

/* This is the content of a queue's document (membership/identity.h). */
typedef struct msg_mongo_identity {
  int64_t id;                     /* This is MSG_NO_QUEUE_ID if there is no document. */
  const msg_mongo_layout *layout; /* This is NULL if the layout is not known. */
  const msg_mongo_layout *next;   /* The queue may be moving to this layout, unless it is NULL. */
  int64_t read_ms;                /* The document was read at this time. */
} msg_mongo_identity;

/** Returns what the store's pools know of a queue, or zeroes. The store need not be connected. */
msg_mongo_identity msg_mongo_cluster_recall(const msg_mongo_store *store, const char *queue);
/** The store must be connected. Errors: MSG_NOMEM. */
int msg_mongo_cluster_remember(const msg_mongo_store *store, const char *queue,
                               const msg_mongo_identity *identity, msg_err *err);
/** Tells whether the document need not be read again. What is known lasts only a few seconds if it
 *  `expires`, during a move, and if there is no document. */
bool msg_mongo_identity_holds(const msg_mongo_identity *known, bool expires);

/** Initialise libmongoc and register the exit handler. Later calls do nothing. */
void msg_mongo_driver_start(void);

/** Set store->cluster to the pools for `key` (msg_mongo_uri_pool_key), made from `uri` if there are
 *  none. If store->poppydb is set, only pools made for PoppyDB match. Waits for no server.
 *  Errors: MSG_NOMEM, MSG_BACKEND no thread, those of an SRV look-up. */
int msg_mongo_cluster_acquire(msg_mongo_store *store, const char *key, const mongoc_uri_t *uri,
                              msg_err *err);

/** Creates the pool `long_transactions` unless it exists. Its SRV look-up can fail. */
int msg_mongo_cluster_open_long(msg_mongo_store *store, const char *what, msg_err *err);

/** Give these pools to no further store, and close them as soon as they are unused. */
void msg_mongo_cluster_retire(msg_mongo_cluster *cluster);

/** Drop a reference, after all its clients were returned. Unused pools are closed in the background
 *  after `linger_ms`. NULL is allowed. */
void msg_mongo_cluster_release(msg_mongo_cluster *cluster, int64_t linger_ms);

#endif
