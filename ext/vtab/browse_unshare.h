/* browse_unshare.h - ends the shared claims (engine/worker/sharing.h) that a scan would meet. */
#ifndef MSG_EXT_BROWSE_UNSHARE_H
#define MSG_EXT_BROWSE_UNSHARE_H

#include "ext/vtab/browse.h"

/** Call this before a scan of b->opened. It does nothing unless the statement writes, or calls
 *  msg_cancel, because a query must not change the queue. */
int msg_browse_unshare(const msg_browse *b, const msg_call *call, const msg_filter *f,
                       msg_err *err);
/** Sets *out if a query that calls msg_cancel is running. Errors: MSG_NOMEM. */
int msg_browse_is_cancelling(const msg_browse *b, bool *out, msg_err *err);

#endif
