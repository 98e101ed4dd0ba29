/* route.h - the one write path. It decides where a unit (store/types.h) goes: into the host's
 * transaction, the outbox, the dispatch buffer, or straight to the server. */
#ifndef MSG_ENGINE_WRITE_ROUTE_H
#define MSG_ENGINE_WRITE_ROUTE_H

#include "engine/node/node_int.h"
#include "engine/outbox/channel.h"

/** Write the unit if flow control admits its sends. `session` is one of the call's. A settlement
 *  needs only `how`, `items` and `n`. Items whose claim has ended come back with done = false. If
 *  the unit also has sends or changes, nothing is written then, and the call gives MSG_LOCKED.
 *  Errors: MSG_FULL, MSG_INTERRUPTED, MSG_SHUTDOWN, and those of the store. */
int msg_route_write(msg_use *u, const msg_call *call, msg_session *session, msg_unit *unit,
                    msg_err *err);
/** The same for a unit that only settles claims. */
int msg_route_settle(msg_use *u, const msg_call *call, const msg_settle *how,
                     msg_settle_item *items, size_t n, msg_err *err);
/** Take back jobs whose leases have lapsed, for long enough to settle them or to record a step. */
int msg_route_renew_lapsed(msg_use *u, const msg_call *call, msg_settle_item *items, size_t n,
                           msg_err *err);
/** Write what the engine itself has decided to the session now, without flow control. */
int msg_route_store(msg_use *u, msg_session *session, msg_unit *unit, msg_err *err);

/** Choose the file whose outbox takes the channel's buffered writes at the commit. `needs_outbox`
 *  says that the server cannot take them now. MSG_NOTFOUND means that they go straight to it. */
int msg_route_outbox_file(const msg_channel *channel, bool needs_outbox, msg_outbox_file *file,
                          msg_err *err);
/** Make a change that the store now has take effect in this process. */
int msg_route_changed(msg_node *node, msg_session *session, const msg_change *change, msg_err *err);

/** Calls msg_call_unshare for the jobs on which the unit's outcome depends. msg_route_write does
 *  that itself, so only a caller that looks at those jobs beforehand needs this. */
int msg_route_unshare(const msg_use *u, const msg_call *call, const msg_unit *unit, msg_err *err);

#endif
