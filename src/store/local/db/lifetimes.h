/* lifetimes.h - restarts the lifetimes of a long transaction's messages at its commit.
 *
 * Nobody else sees a message before the commit, so the time until then must not use up its
 * lifetime. A transaction counts as long once it has taken a tenth of any of those lifetimes. */
#ifndef MSG_LOCAL_LIFETIMES_H
#define MSG_LOCAL_LIFETIMES_H

#include "store/local/db/session.h"

/** Notes the message that the session has just inserted. With `is_fixed` it keeps its delete_at. */
void msg_local_lifetimes_note(msg_local_session *s, const msg_message *m, bool is_fixed);
/** Tells whether the open transaction has messages whose lifetimes its commit may restart. */
bool msg_local_lifetimes_pending(msg_local_session *s);
/** Tells whether the commit will restart lifetimes, so that expired rows must not be removed. */
bool msg_local_lifetimes_due(msg_local_session *s, int64_t now_ms);
/** Call this before the commit. It may run again if the commit was busy. */
int msg_local_lifetimes_restart(msg_local_session *s, msg_err *err);

#endif
