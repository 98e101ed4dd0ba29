/* signal.h - tells the waiters of all processes that a commit may concern them.
 *
 * A write that may end somebody's wait sets `signal_due` in its session. The signal is given once
 * that write is visible to other connections, and base/notify.h carries it. */
#ifndef MSG_LOCAL_SIGNAL_H
#define MSG_LOCAL_SIGNAL_H

#include "store/local/db/session.h"

/* A watch looks this often for the commits that gave no signal. */
#define MSG_LOCAL_SLOW_POLL_MS 500

/** Call this after each successful write. It gives a signal that is due if the write has committed,
 *  and otherwise arranges for it to follow the host's commit. It then sets *follows, and the host
 *  will call msg_local_prepare_commit.
 *  Errors: only one that has rolled the host's transaction back. */
int msg_local_signal_after_write(msg_local_session *s, bool *follows, msg_err *err);

#endif
