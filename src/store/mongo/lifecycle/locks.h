/* locks.h - lock documents: how Java nodes hold an exclusive message. A reader sees a claim. */
#ifndef MSG_MONGO_LOCKS_H
#define MSG_MONGO_LOCKS_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/lifecycle/transaction.h"

typedef struct msg_mongo_locks {
  struct msg_mongo_lock {
    msg_oid id; /* This comes first, for msg_oid_order. */
    char *owner;
    int64_t until_ms;
  } * at; /* by id */
  size_t n, cap;
} msg_mongo_locks;

/** The locks of these places that hold at `now_ms`, at most 10,000; of one message where `id` is
 *  given. */
int msg_mongo_locks_read(msg_mongo_use *u, const msg_mongo_places *places, const msg_oid *id,
                         int64_t now_ms, msg_mongo_locks *out, msg_err *err);
/** Adds the lock that a pipe has joined to this row, if that holds at `now_ms`. */
int msg_mongo_locks_add(msg_mongo_locks *l, const bson_t *row, int64_t now_ms, msg_err *err);
void msg_mongo_locks_clear(msg_mongo_locks *l);
/** Returns an array with the ids of the locked messages. The caller destroys it. */
bson_t *msg_mongo_lock_ids(const msg_mongo_locks *locks);
/** What matches the messages that have none of these locks. */
void msg_mongo_append_unlocked(bson_t *filter, const msg_mongo_locks *locks);
/** Returns the lock that makes the message a claimed one, or NULL. */
const struct msg_mongo_lock *msg_mongo_locks_find(const msg_mongo_locks *l, const msg_message *m);
/** Show m as claimed if there is a lock on it and it is not ours already. On MSG_NOMEM m is
 *  cleared. */
int msg_mongo_locks_apply(const msg_mongo_locks *l, msg_message *m, msg_err *err);
/** An operator frees what Java nodes hold: those of `ids` that are locked are ready again, even if
 *  the lock's owner has marked them. They are added to `freed`. */
int msg_mongo_locks_free(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                         const msg_mongo_ids *ids, msg_mongo_ids *freed, msg_err *err);

#endif
