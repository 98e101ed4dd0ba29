/* listen.h - reads the subscriptions of a node. */
#ifndef MSG_MONGO_MEMBERSHIP_LISTEN_H
#define MSG_MONGO_MEMBERSHIP_LISTEN_H

#include "store/mongo/client/pool.h"

typedef struct msg_mongo_listen {
  msg_pattern *pattern;
  int64_t since_ms; /* broadcasts delivered after it (deliver_at > since); INT64_MIN: all */
  msg_oid *before;  /* but for these, which were there already */
  size_t before_count;
  bool inherited; /* `before` is that of an earlier pattern, so it has ids of other topics too. */
  const bson_t *since; /* In a query, this expression replaces since_ms unless it is NULL. */
} msg_mongo_listen;
/** Lists a node's patterns in this queue, or `only` that one, for msg_mongo_listens_free. */
int msg_mongo_listens(msg_mongo_session *s, const char *node, const msg_pattern *only,
                      msg_mongo_listen **out, size_t *n, msg_err *err);
void msg_mongo_listens_free(msg_mongo_listen *l, size_t n);

#endif
