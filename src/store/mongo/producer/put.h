/* put.h - adding messages within a transaction: shared by put and apply. */
#ifndef MSG_MONGO_PUT_H
#define MSG_MONGO_PUT_H

#include "store/mongo/client/pool.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/mongo/producer/put_route.h"

typedef struct msg_mongo_putting {
  const msg_actor *actor;
  msg_put *items;
  size_t n;
  const msg_mongo_routes *routes; /* of the items */
  bool stamp;                     /* what was due at once is sent now */
  msg_fanout *jobs; /* Unless this is NULL, the routes also have these jobs of the items. */
  size_t stamped;   /* The work has given this many items their time. */
  const msg_put *last_broadcast; /* This is the last broadcast among those, or NULL. */
} msg_mongo_putting;

/** Writes the sends of the unit, and the jobs that subscriptions get for them. */
int msg_mongo_put_unit(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                       msg_fanout *jobs, msg_err *err);
/** A work: adds all of them. */
int msg_mongo_put_work(msg_mongo_session *s, msg_mongo_use *u, void *putting, msg_err *err);

/** Call this after the transaction. A group whose head has gone meanwhile gets another, and a job
 *  whose set is complete stops waiting. The sweep repeats both, so no error is reported. */
void msg_mongo_put_follow_up(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_routes *r,
                             const msg_put *items, size_t n);
/** After the transaction, this counts the jobs that were added and notes when they fall due. */
void msg_mongo_note_jobs(msg_mongo_session *s, const msg_fanout *jobs);
/** `now_ms` in place of when the call was made; a given delivery time stays. Borrows from m. */
msg_message msg_mongo_stamped(const msg_message *m, int64_t now_ms);
/** One insert is enough for it: no key, no group, no set. */
bool msg_mongo_is_plain(const msg_message *m);

#endif
