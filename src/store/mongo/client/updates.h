/* updates.h - sends several updates of a work (work.h) as one unordered command. */
#ifndef MSG_MONGO_CLIENT_UPDATES_H
#define MSG_MONGO_CLIENT_UPDATES_H

#include "store/mongo/client/statement.h"
#include "store/mongo/client/work.h"

typedef struct msg_mongo_updates {
  msg_mongo_txn *t;
  const char *collection, *what;
  bson_t statements; /* This array holds the `count` updates that have not been sent yet. */
  uint32_t count;
  int64_t matched; /* This is complete after msg_mongo_updates_finish. */
  msg_err failure;
} msg_mongo_updates;

/** `what` begins the text of an error. The caller must call msg_mongo_updates_finish. */
void msg_mongo_updates_begin(msg_mongo_updates *updates, msg_mongo_txn *t, const char *collection,
                             const char *what);
/** Add an update. Earlier ones are sent now if the command would become too large. A NULL
 *  `change` deletes the matching documents at once. */
void msg_mongo_updates_add(msg_mongo_updates *updates, const bson_t *filter, const bson_t *change,
                           enum msg_mongo_write_kind kind);
/** Send the remaining updates and return the first error, as msg_mongo_txn_fail does. MSG_EXISTS
 *  means that duplicate keys were the only errors. */
int msg_mongo_updates_finish(msg_mongo_updates *updates, msg_err *err);

#endif
