/* compensation.h - takes back what failed calls may have written.
 *
 * Each queue has a queue of compensations, which the store's background worker runs as soon as the
 * server answers. It repeats them for some minutes, because a write that has timed out can still
 * arrive. A compensation that cannot be queued for lack of memory or of a thread runs at once.
 * The engine decides which sends are taken back (engine/write/take_back.h). */
#ifndef MSG_MONGO_LIFECYCLE_COMPENSATION_H
#define MSG_MONGO_LIFECYCLE_COMPENSATION_H

#include "store/mongo/client/store.h"
#include "store/mongo/format/lists.h"

/** Implements transaction.undo for the sends and settlements of a unit. */
int msg_mongo_compensate_unit(msg_mongo_session *s, const msg_unit *unit, msg_err *err);
/** Releases jobs that may have been claimed, and refunds their attempts. */
void msg_mongo_compensate_claim(msg_mongo_session *s, const msg_mongo_ids *ids, const char *token,
                                int64_t lease_ms);
/** Implements transaction.undo_claim. */
void msg_mongo_undo_claim(msg_session *, const msg_message *job);

/** Call this before writing or checking a unit. It runs the compensations that could otherwise undo
 *  the unit later, and sets msg_put.repeated. It does no I/O unless one of them names its ids. */
int msg_mongo_compensate_before(msg_mongo_session *s, const msg_unit *unit, msg_err *err);
/** Call this when the unit has succeeded. A further send with one of its ids is no repetition. */
void msg_mongo_compensations_forget(msg_mongo_session *s, const msg_unit *unit);

/** This msg_mongo_task runs one compensation that is due. */
bool msg_mongo_compensate_locked(msg_mongo_store *store, int64_t *next_ms);
void msg_mongo_compensations_free(msg_mongo_queue *q);

#endif
