/* work.h - a piece of work and its calls, the same inside a transaction (transaction.h) and
 * outside. Private to store/mongo. */
#ifndef MSG_MONGO_WORK_H
#define MSG_MONGO_WORK_H

#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"

/* One run of a work. */
typedef struct msg_mongo_txn {
  msg_mongo_session *s;
  msg_mongo_use *u;
  mongoc_client_session_t *session; /* NULL on a standalone: nothing is atomic there */
  bson_t opts;                      /* {sessionId}, for every call of the work */
  bool again;                       /* out: the run failed because of another one: run anew */
  bool restarts;                    /* out: a new run gets a new retry deadline */
  int run_refusals;                 /* See lifecycle/ending.c. A new run keeps this. */
  size_t run_bytes; /* The size of the texts that this transaction adds to the history. */
} msg_mongo_txn;

/** Starts anew at each run. */
typedef int (*msg_mongo_work)(msg_mongo_txn *t, void *arg, msg_err *err);

/** Run an idempotent work without a transaction: again after a passing error. */
int msg_mongo_alone(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_work work, void *arg,
                    msg_err *err);

/** For works: map the error of a call, and note whether a new run may help. */
int msg_mongo_txn_fail(msg_mongo_txn *t, const char *what, const bson_error_t *error,
                       const bson_t *reply, msg_err *err);
/** For each document of a query within the transaction. */
int msg_mongo_txn_each(msg_mongo_txn *t, const char *collection, const char *what,
                       const bson_t *filter, const bson_t *opts, msg_mongo_row_fn row, void *arg,
                       msg_err *err);
/** update_many within the transaction. */
int msg_mongo_txn_update(msg_mongo_txn *t, const char *collection, const char *what,
                         const bson_t *filter, const bson_t *change, int64_t *matched,
                         msg_err *err);
/** delete_many within the transaction. `deleted` may be NULL. */
int msg_mongo_txn_delete(msg_mongo_txn *t, const char *collection, const char *what,
                         const bson_t *filter, int64_t *deleted, msg_err *err);

#endif
