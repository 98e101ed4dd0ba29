/* copy_events.h - makes the jobs of events that were stored without them: by a Java node, by an
 * older release, or by a publisher whose transaction could not hold them.
 *
 * Such an event lacks the flag sq.fanout. One transaction sets the flag and inserts the jobs, so
 * any number of processes can copy, and none keeps a cursor. If that transaction is refused, each
 * subscription gets transactions of its own, which add its name to sq.subscribers instead. A large
 * event thus reaches all subscriptions, and one that cannot be written holds up no other. A mark in
 * processed_by could not replace the flag, because the end of a delay clears that field.
 *
 * A pass never waits for another transaction. It splits a batch that meets one until the contended
 * events are alone, and leaves those to the rival or to the next pass. */
#ifndef MSG_MONGO_PRODUCER_COPY_EVENTS_H
#define MSG_MONGO_PRODUCER_COPY_EVENTS_H

#include "store/mongo/client/store.h"

/* A transaction with this many bytes of jobs fits into the smallest cache of a server. */
enum { MSG_MONGO_FANOUT_BYTES = 16 << 20 };

/** Estimates what a message adds to a transaction, with its index entries. */
static inline size_t msg_mongo_insert_bytes(const msg_message *m) {
  return msg_message_bytes(m) + 1024;
}

/** Implements copy_events of store/session.h. */
int msg_mongo_copy_events(msg_session *base, int64_t *due_ms, msg_err *err);
/** Copies all events that are due by now. After a failure, it leaves the rest to the claims. */
void msg_mongo_copy_events_now(msg_mongo_session *s);

#endif
