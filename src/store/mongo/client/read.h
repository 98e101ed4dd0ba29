/* run.h - runs queries, updates and deletes on a borrowed client. */
#ifndef MSG_MONGO_CLIENT_RUN_H
#define MSG_MONGO_CLIENT_RUN_H

#include "store/mongo/client/pool.h"

/** To the opts of a look: so many at most, all by one reply where they fit into it. */
void msg_mongo_append_limit(bson_t *opts, int64_t limit);
/** To the opts of a look for what may be handed out: see msg_mongo_store.streams. */
void msg_mongo_append_durable(const msg_mongo_store *store, bson_t *opts);
/** Makes a query of a replica set or sharded cluster read only what a majority has. */
void msg_mongo_append_majority(const msg_mongo_store *store, bson_t *opts);

/* What an update, insert or delete did. */
typedef struct msg_mongo_result {
  int64_t matched, modified, inserted, deleted;
} msg_mongo_result;

/** update_many by filter and pipeline (a BSON array) or modifiers. Tried again on a passing error,
 *  and where the collection is dropped under it: it must be idempotent. out may be NULL. */
int msg_mongo_update(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *filter, const bson_t *change, msg_mongo_result *out,
                     msg_err *err);
/** delete_many. */
int msg_mongo_delete(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *filter, msg_mongo_result *out, msg_err *err);
/** A pipeline's rows. */
mongoc_cursor_t *msg_mongo_pipeline(msg_mongo_use *u, const char *collection,
                                    const bson_t *pipeline, const bson_t *opts);
/** Read from the primary; opts: projection, sort, limit. NULL: MSG_NOMEM. */
mongoc_cursor_t *msg_mongo_query(msg_mongo_use *u, const char *collection, const bson_t *filter,
                                 const bson_t *opts);
/** Next document of a cursor: MSG_OK, MSG_NOTFOUND at the end. *doc lives until the next call. */
int msg_mongo_next(msg_mongo_use *u, mongoc_cursor_t *cursor, const char *what, const bson_t **doc,
                   msg_err *err);
/** For each document of a query; a non-zero return of `row` ends it and is returned, but
 *  MSG_NOTFOUND: that is all. A collection that is dropped before the first row has none. */
typedef int (*msg_mongo_row_fn)(void *arg, const bson_t *doc, msg_err *err);
int msg_mongo_each(msg_mongo_use *u, const char *collection, const char *what, const bson_t *filter,
                   const bson_t *opts, msg_mongo_row_fn row, void *arg, msg_err *err);
/** Run a query until it gives its first row, as msg_mongo_aggregate does. */
int msg_mongo_query_first(msg_mongo_use *u, const char *collection, const char *what,
                          const bson_t *filter, const bson_t *opts, mongoc_cursor_t **cursor,
                          const bson_t **first, msg_err *err);
/** msg_mongo_each of an aggregation ({pipeline: [...]}), by one reply if that is large enough. */
int msg_mongo_aggregate_each(msg_mongo_use *u, const char *collection, const char *what,
                             const bson_t *pipeline, msg_mongo_row_fn row, void *arg, msg_err *err);
/** Run an aggregation until it gives its first row. *cursor is the caller's, also on an error;
 *  *first lives until it is asked for the next. `opts` may be NULL. A collection that is dropped
 *  meanwhile has nothing. Errors: MSG_NOTFOUND no row, those of msg_mongo_fail. */
int msg_mongo_aggregate(msg_mongo_use *u, const char *collection, const char *what,
                        const bson_t *pipeline, const bson_t *opts, mongoc_cursor_t **cursor,
                        const bson_t **first, msg_err *err);

/** Does a document match? `hint`: by that index; NULL: any. `max_ms`: the server's time for it; 0:
 *  no limit. *out is false on failure. */
int msg_mongo_any(msg_mongo_use *u, const char *collection, const char *what, const bson_t *filter,
                  const char *hint, int64_t max_ms, bool *out, msg_err *err);

#endif
