/* listen.h - reads the subscriptions of a node. */
#ifndef MSG_MONGO_MEMBERSHIP_LISTEN_H
#define MSG_MONGO_MEMBERSHIP_LISTEN_H

#include "store/mongo/client/pool.h"

typedef struct msg_mongo_listen {
  char *pattern;
  int64_t since_ms; /* broadcasts delivered after it (deliver_at > since); INT64_MIN: all */
  msg_oid *before;  /* but for these, which were there already */
  size_t before_count;
} msg_mongo_listen;
/** The patterns of a node in this queue; the caller's (msg_mongo_listens_free). */
int msg_mongo_listens(msg_mongo_session *s, msg_mongo_use *u, const char *node,
                      msg_mongo_listen **out, size_t *n, msg_err *err);
void msg_mongo_listens_free(msg_mongo_listen *l, size_t n);

#endif
