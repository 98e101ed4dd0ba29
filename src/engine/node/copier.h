/* copier.h - the thread of a server's store that makes the jobs of other clients' events while no
 * claim does, for example during a long job. Such events could otherwise be deleted first. A copy
 * can take seconds, so on another thread it would delay heartbeats, receipts or renewals.
 *
 * The nodes of such a store share one queue and layout. Each claim that copies moves the thread's
 * next turn, so the thread sends no command while claims come regularly. If the queue has no
 * subscriptions, or no open node that may write, the thread sleeps until a claim wakes it.
 * Any thread may call these functions, and must hold no lock. */
#ifndef MSG_ENGINE_NODE_COPIER_H
#define MSG_ENGINE_NODE_COPIER_H

#include "store/store.h"

typedef struct msg_copier msg_copier;
/** Takes one turn, and returns the monotonic time of the next, or MSG_NEVER. */
typedef int64_t (*msg_copy_fn)(msg_session *session);

/** Returns NULL if memory is out. No thread runs yet. */
msg_copier *msg_copier_new(void);
/** Has the thread call `copy` soon after the monotonic time `due_ms`, unless this is called again
 *  before. If the thread cannot be started, the next call tries again. */
void msg_copier_schedule(msg_copier *copier, msg_store *store, const msg_settings *settings,
                         msg_copy_fn copy, int64_t due_ms);
/** Ends the thread for good. This returns false if it is still copying at the deadline. */
bool msg_copier_stop(msg_copier *copier, int64_t deadline_ms);
/** Call this after a successful stop, and before the store is closed. NULL is allowed for both. */
void msg_copier_free(msg_copier *copier);

#endif
