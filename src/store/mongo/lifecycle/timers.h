/* timers.h - tells this process's watcher when a queue's next delay, lease or lifetime ends. Other
 * processes learn of delays from their change streams, and query for leases when a claim finds
 * nothing. Any thread may call these functions; they take the store's mtx. */
#ifndef MSG_MONGO_LIFECYCLE_TIMERS_H
#define MSG_MONGO_LIFECYCLE_TIMERS_H

#include "store/mongo/client/store.h"

/** Something of the queue is due at `at_ms` (a delay, a lease, a group head's life ends): the
 *  cursor thread of this process shall know without asking the server. Never fails: it asks now
 *  and then all the same. */
void msg_mongo_note_due(msg_mongo_store *store, msg_mongo_queue *queue, int64_t at_ms);
/** The earliest noted, which is forgotten by it; MSG_NEVER if none. */
int64_t msg_mongo_take_due(msg_mongo_store *store, msg_mongo_queue *queue);

/** A claim found nothing: what others hold comes back at a time that only the server knows. The
 *  cursor thread shall ask it soon. Never fails. */
void msg_mongo_ask_due(msg_mongo_store *store, msg_mongo_queue *queue);
/** Was that so? It is forgotten by it. */
bool msg_mongo_take_asked(msg_mongo_store *store, msg_mongo_queue *queue);

/** Records the deadlines of messages that were just stored. */
void msg_mongo_note_puts_due(msg_mongo_session *s, const msg_put *items, size_t n);
/** Records the deadline of a delayed release or an extended lease. */
void msg_mongo_note_settle_due(msg_mongo_session *s, const msg_settle *how);
/** Records the deadlines that an edit has set. */
void msg_mongo_note_update_due(msg_mongo_session *s, const msg_update *update);

#endif
