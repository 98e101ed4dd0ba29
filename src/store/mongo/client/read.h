/* read.h - runs queries on a borrowed client, and in its transaction if it has one.
 *
 * A `query` is a filter, or a pipeline if it is an array. `opts` may be NULL, and `what` begins the
 * text of an error. Outside a transaction, a query that fails before its first row is repeated as
 * msg_mongo_classify says. A collection that is dropped meanwhile therefore has no rows. */
#ifndef MSG_MONGO_READ_H
#define MSG_MONGO_READ_H

#include "store/mongo/client/pool.h"
#include "store/mongo/format/lists.h"

/** An error ends the query and is returned. MSG_NOTFOUND ends it successfully. */
typedef int (*msg_mongo_row_fn)(void *arg, const bson_t *doc, msg_err *err);

/** Calls `row` for each result. A pipeline without `opts` may use the server's disk, and returns as
 *  many rows as fit into each reply. */
int msg_mongo_each(msg_mongo_use *u, const char *collection, const char *what, const bson_t *query,
                   const bson_t *opts, msg_mongo_row_fn row, void *arg, msg_err *err);
/** Adds the ids of the matching documents to *out, apart from those that are no ObjectIds. */
int msg_mongo_find_ids(msg_mongo_use *u, const char *collection, const char *what,
                       const bson_t *filter, msg_mongo_ids *out, msg_err *err);
/** Tells whether a document matches. `hint` names an index or is NULL. *out is false after an
 *  error. */
int msg_mongo_any(msg_mongo_use *u, const char *collection, const char *what, const bson_t *filter,
                  const char *hint, bool *out, msg_err *err);

/* --- for a caller that keeps the cursor, which it destroys also after an error --------------- */

/* A statement can stop at any row, so each batch is only a few times what it has read so far. */
enum { MSG_MONGO_BATCH_GROWTH = 4, MSG_MONGO_BATCH_MAX = 1 << 20 };

/** Runs the query as msg_mongo_each does, up to its first row. Returns MSG_NOTFOUND without one. */
int msg_mongo_query(msg_mongo_use *u, const char *collection, const char *what, const bson_t *query,
                    const bson_t *opts, mongoc_cursor_t **cursor, const bson_t **first,
                    msg_err *err);
/** Returns a cursor that has not sent its query yet, and does not repeat it. */
mongoc_cursor_t *msg_mongo_cursor(msg_mongo_use *u, const char *collection, const bson_t *query,
                                  const bson_t *opts);
/** Returns MSG_NOTFOUND at the end. *doc is valid until the next call. */
int msg_mongo_next(msg_mongo_use *u, mongoc_cursor_t *cursor, const char *what, const bson_t **doc,
                   msg_err *err);

/* --- options --------------------------------------------------------------------------------- */

/** Asks for at most so many rows, in one reply if they fit into it. */
void msg_mongo_append_limit(bson_t *opts, int64_t limit);
/** Use this in a query for messages that may be handed out. See msg_mongo_store.streams. */
void msg_mongo_append_durable(const msg_mongo_store *store, bson_t *opts);
/** Makes a query of a replica set or sharded cluster read only what a majority has. */
void msg_mongo_append_majority(const msg_mongo_store *store, bson_t *opts);

#endif
