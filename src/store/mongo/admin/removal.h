/* removal.h - what the transaction that removes jobs writes besides: it frees their keys, and
 * buries the jobs that wait for their sets. Other jobs cost no command here.
 *
 * Without a transaction, these writes must precede the deletion. Otherwise a crash would leave a
 * key that swallows the next send, or an empty set that releases its waiting jobs. */
#ifndef MSG_MONGO_ADMIN_REMOVAL_H
#define MSG_MONGO_ADMIN_REMOVAL_H

#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/sets.h"

/* Start with zeroes, and call msg_mongo_removal_finish before each attempt and after the last. */
typedef struct msg_mongo_removal {
  bson_t *keys;
  msg_mongo_ids keyed; /* These jobs have the keys. */
  msg_mongo_burial burial;
  msg_mongo_ids revoked; /* No worker may restore these jobs (lifecycle/java_claims.h). */
  int64_t leases_end_ms;
} msg_mongo_removal;

/** Notes a message that the work removes. A job that is done keeps its key and fails no set, unless
 *  a Java node still has its lock. Errors: MSG_NOMEM. */
int msg_mongo_removal_add(msg_mongo_removal *r, const msg_message *m, bool is_locked, msg_err *err);
int msg_mongo_removal_write(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                            msg_mongo_removal *r, msg_err *err);
/** Lets the deaths spread if the work has committed, and clears `r`. */
void msg_mongo_removal_finish(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_removal *r,
                              bool has_committed);

/** Makes a deleting ending with these writes, in transactions of its own. Its filter must name at
 *  most 1,000 ids, and leave out the locked jobs. Adds to *deleted, also before an error. */
int msg_mongo_remove_all(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *ending,
                         int64_t *deleted, msg_err *err);

#endif
