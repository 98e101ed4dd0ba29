/* admin.h - the store operations that browse, count, edit and diagnose. The headers in src/store
 * state their contracts. */
#ifndef MSG_MONGO_ADMIN_ADMIN_H
#define MSG_MONGO_ADMIN_ADMIN_H

#include "store/mongo/client/pool.h"
#include "store/mongo/client/store.h"

int msg_mongo_find(msg_session *, const msg_filter *, msg_find **, msg_err *);
int msg_mongo_find_next(msg_find *, msg_message *, msg_err *);
void msg_mongo_find_close(msg_find *);
int msg_mongo_get(msg_session *, const msg_oid *, msg_message *, msg_err *);
int msg_mongo_change(msg_session *, const msg_actor *, const msg_oid *, const msg_update *,
                     msg_err *);
int msg_mongo_remove(msg_session *, const msg_actor *, const msg_oid *, msg_expect, msg_err *);
int msg_mongo_check_edit(msg_session *, const msg_edit *, const msg_message *, msg_err *);
int msg_mongo_purge(msg_session *, const msg_actor *, const msg_pattern *, int64_t *, msg_err *);
int msg_mongo_redrive(msg_session *, const msg_actor *, const msg_pattern *, int64_t *, msg_err *);
int msg_mongo_topics(msg_session *, const char *topic, msg_count_fn, void *, msg_err *);
int msg_mongo_queues(msg_session *, msg_count_fn, void *, msg_err *);
int msg_mongo_describe(msg_session *, msg_describe_fn, void *, msg_err *);

#endif
