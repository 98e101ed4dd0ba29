/* put_keep.h - finds the unfinished jobs because of which on_duplicate 'keep' adds nothing. */
#ifndef MSG_MONGO_PUT_KEEP_H
#define MSG_MONGO_PUT_KEEP_H

#include "store/mongo/client/work.h"

/* The topics of one query for jobs by their keys. They are few, because the query matches each of
 * its keys in each of them. */
typedef struct msg_mongo_key_topics {
  char *at[25];
  size_t n;
} msg_mongo_key_topics;

/** Borrows the topics of the first items, which are sorted by topic. Returns the number of those
 *  items. */
size_t msg_mongo_key_topics_of(const msg_mongo_session *s, msg_put *const *items, size_t n,
                               msg_mongo_key_topics *out);

/** Sets `existed` and `id` of each item with `keeps` whose topic and key have an unfinished job.
 *  The items are sorted by topic and key. The caller must write the key of each other such item in
 *  the same transaction, so that racing senders conflict. */
int msg_mongo_keep_find(msg_mongo_session *s, msg_mongo_use *u, msg_put *const *items, size_t n,
                        msg_err *err);

#endif
