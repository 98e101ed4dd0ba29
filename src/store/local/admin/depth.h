/* depth.h - counters of the depth of tracked topics, which triggers in the file maintain.
 *
 * Triggers count the writes of every process, and roll back with them. They exist only while some
 * topic is tracked. docs/internals/storage.md lists the tables. */
#ifndef MSG_LOCAL_DEPTH_H
#define MSG_LOCAL_DEPTH_H

#include "store/local/db/reading.h"

/* This SQL creates the missing tables, but no trigger on the messages. */
extern const char msg_local_depth_sql[];

/* SQL: the id of topic ?2 in queue ?1, or NULL if it is not tracked. */
#define MSG_LOCAL_TRACKED "(SELECT id FROM @.msg_store_depth WHERE queue = ?1 AND topic = ?2)"

/** Whether the file has the counters' tables and triggers. */
int msg_local_depth_installed(msg_local_session *s, bool *installed, msg_err *err);

/** Counts a message for the topic that it has now, instead of `old_topic`. The triggers that files
 *  already have do not notice a new topic. */
int msg_local_depth_move(msg_local_session *s, int64_t seq, const char *old_topic, msg_err *err);

int msg_local_flow_track(msg_session *base, const char *topic, msg_err *err);
int msg_local_flow_untrack(msg_session *base, msg_topic_test_fn keeps, void *arg, msg_err *err);

#endif
