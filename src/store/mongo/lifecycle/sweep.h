/* sweep.h - moves messages whose delay, lease or lifetime has ended. */
#ifndef MSG_MONGO_LIFECYCLE_SWEEP_H
#define MSG_MONGO_LIFECYCLE_SWEEP_H

#include "store/mongo/client/pool.h"

/** Return, bury or remove at most 256 messages that are due: delays over, leases over, lives over.
 *  One call when nothing is due. *moved (may be NULL): how many. */
int msg_mongo_sweep(msg_mongo_session *s, msg_mongo_use *u, int *moved, msg_err *err);
/** Sweeps unless this process began a sweep of the collection in the last 50 ms, or up to a
 *  second ago if that sweep was slow and found nothing. A sweep counts only once it has ended. If
 *  *swept is false, the next query can miss a due message, and a sweep after that query cannot
 *  tell: another sweep may move the message in between. So an empty result needs a sweep and a
 *  second query.
 *  `sharers` estimates how many busy processes sweep the collection, and multiplies the pause. */
int msg_mongo_sweep_throttled(msg_mongo_session *s, msg_mongo_use *u, size_t sharers, bool *swept,
                              msg_err *err);
/** Call this after a query found nothing. It sweeps, and checks for documents of old Java nodes,
 *  which have a `name` but no `topic`. It sets *again if a second query could find more, and never
 *  clears it. `swept` is the result of msg_mongo_sweep_throttled before the first query. */
int msg_mongo_sweep_after_miss(msg_mongo_session *s, msg_mongo_use *u, bool swept, bool *again,
                               msg_err *err);
/** Before a look at a queue: what is due of what waits goes out. Nothing where nothing waits
 *  apart. A caller that knows of a ready job may have this `throttled`, like any other sweep. */
int msg_mongo_sweep_apart(const msg_mongo_session *s, msg_mongo_use *u, bool throttled,
                          msg_err *err);
/** For a thread that idles: what no time tells of groups, if it is time for it and the queue has
 *  groups. *moved as above. */
int msg_mongo_sweep_groups(msg_mongo_session *s, int *moved, msg_err *err);

/** Frees the timers of a collection when its store closes. */
void msg_mongo_sweep_timers_free(struct msg_mongo_place *place);

#endif
