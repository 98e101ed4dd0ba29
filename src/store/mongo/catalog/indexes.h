/* indexes.h - creates the indexes of a collection when they are first needed. */
#ifndef MSG_MONGO_CATALOG_INDEXES_H
#define MSG_MONGO_CATALOG_INDEXES_H

#include "store/admin.h"
#include "store/mongo/client/pool.h"

/** Make what is missing of the indexes at the session's place, once a process and place; on a
 *  plain server again and again. Called by verbs that write. */
int msg_mongo_indexes(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Create the queue's collection of runs and its indexes, if they are missing. */
int msg_mongo_run_indexes(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Do the same for the collection of keys. */
int msg_mongo_key_indexes(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Creates sq_event at the session's place if that is due (event_index_due_ms). A refusal is no
 *  error, because events can also be found without the index. */
int msg_mongo_event_index(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Restores the indexes that this process has used, because a write recreates a dropped collection
 *  without them. One call checks as many collections as it has time for, and the next continues at
 *  *turn. Errors are ignored. */
void msg_mongo_indexes_repair(msg_mongo_session *s, msg_mongo_use *u, size_t *turn);
/** From now on they are made for groups, for directs, for answers, too. */
void msg_mongo_need_groups(msg_mongo_session *s);
void msg_mongo_need_directs(msg_mongo_session *s);
void msg_mongo_need_answers(msg_mongo_session *s);
/** The same for replacing by key. */
void msg_mongo_need_keys(msg_mongo_session *s);
/** The same for members and waiting jobs. */
void msg_mongo_need_sets(msg_mongo_session *s);
/** After msg_mongo_indexes: returns MSG_UNSUPPORTED if the shard key does not allow groups. */
int msg_mongo_check_groups(msg_mongo_session *s, msg_err *err);
/** Has a collection, if it is there at all, an index of this name? */
int msg_mongo_has_index(msg_mongo_use *u, const char *collection, const char *what,
                        const char *name, bool *out, msg_err *err);
/** Give msg_doctor a row for each index of the queue that should expire documents and does not. */
int msg_mongo_indexes_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                               void *arg, msg_err *err);
/** The collection went, or may have: they are looked for again. */
void msg_mongo_forget_indexes(msg_mongo_session *s);
/** After the error of a query that named one: were they dropped, or are they still being built?
 *  Then they are forgotten: try again, which makes or waits for them. */
bool msg_mongo_lost_indexes(msg_mongo_session *s, const msg_mongo_use *u, const msg_err *err);

#endif
