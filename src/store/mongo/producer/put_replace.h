/* put_replace.h - removes the waiting messages that sends with on_duplicate 'replace' supersede.
 *
 * The send's transaction finds them before it inserts the new messages, and deletes them
 * afterwards. */
#ifndef MSG_MONGO_PUT_REPLACE_H
#define MSG_MONGO_PUT_REPLACE_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/work.h"

typedef struct msg_mongo_replaced {
  msg_mongo_places places;
  msg_mongo_ids ids;
  int64_t *keep_ms; /* For each id, how long its topic keeps history. */
  size_t keep_cap;
} msg_mongo_replaced;

/** Add the messages that the items replace to *out. The items are sorted by topic. */
int msg_mongo_replaced_find(msg_mongo_session *s, msg_mongo_use *u, msg_put *const *items, size_t n,
                            msg_mongo_replaced *out, msg_err *err);
/** Add a message that the same transaction is about to insert. */
int msg_mongo_replaced_add(msg_mongo_session *s, const msg_message *m, int64_t keep_ms,
                           msg_mongo_replaced *out, msg_err *err);
/** Delete those of them that are still waiting. */
int msg_mongo_replaced_delete(msg_mongo_session *s, msg_mongo_use *u,
                              const msg_mongo_replaced *replaced, msg_err *err);
void msg_mongo_replaced_clear(msg_mongo_replaced *replaced);

#endif
