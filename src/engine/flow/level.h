/* level.h - how full a topic is, and the steps that follow from it: marking it as full between its
 * two watermarks, and dropping its oldest messages. Both are kept in a record of kind "flow". */
#ifndef MSG_ENGINE_FLOW_LEVEL_H
#define MSG_ENGINE_FLOW_LEVEL_H

#include "engine/node/policies.h"

/* A topic whose policy has a high_water, as one sender sees it. Everything is borrowed. */
typedef struct msg_limited_topic {
  msg_node *node;
  msg_session *session; /* With MSG_CAP_HOST_TXN, it is inside transaction.atomically. */
  const char *topic, *sender;
  const msg_topic_policy *policy;
  bool policy_is_new; /* The policy was just written, and does not come from a cache. */
  int64_t keep_ms;    /* msg_level_enforce records the jobs that it drops for this long. */
} msg_limited_topic;

typedef struct msg_level {
  msg_usage usage;
  bool full;
} msg_level;

/** Each of `senders` senders may keep this many messages in a full topic that is fair. */
int64_t msg_level_fair_share(const msg_topic_policy *policy, int64_t senders);
/** Measure the topic, and record it if the topic has become full or has drained. */
int msg_level_read(const msg_limited_topic *t, msg_level *out, msg_err *err);
/** After a send that may have filled the topic: mark it as full, or drop its excess. */
int msg_level_enforce(const msg_limited_topic *t, msg_err *err);
/** After a policy was written or removed, start and stop the store's counters, and mark the topics
 *  that are full under it. With MSG_CAP_HOST_TXN, call this inside transaction.atomically. */
int msg_level_policy_changed(msg_node *node, msg_session *session, const msg_change *change,
                             msg_err *err);

typedef struct msg_level_row {
  const char *topic;
  msg_topic_policy policy; /* It has the columns of flow control, and `paused`. */
  const char *policy_name; /* The row that sets high_water, else the most specific one, or NULL. */
  int64_t depth, dropped;
  bool full;
} msg_level_row;
typedef int (*msg_level_fn)(void *arg, const msg_level_row *row);

/** List the topics that have messages or a record, by name. This writes nothing. */
int msg_level_list(msg_session *session, msg_level_fn fn, void *arg, msg_err *err);

#endif
