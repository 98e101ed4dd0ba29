/* expiry.h - a job that has started becomes a dead letter if its lifetime lets it go no further.
 * A call is exempt, because it ends with its caller.
 *
 * These functions run inside a msg_local_write with `many`. */
#ifndef MSG_LOCAL_EXPIRY_H
#define MSG_LOCAL_EXPIRY_H

#include "store/local/lifecycle/move.h"

/** Set *reason to the reason of the dead letter if the claimed job cannot return at `due_ms`, and
 *  otherwise to NULL. `cause` stands in for a last error. The caller frees the text. */
int msg_local_expiry_reason(msg_local_session *s, const msg_local_item *job, int64_t due_ms,
                            const char *cause, char **reason, msg_err *err);

/** Make an expired job a dead letter if it still waits for a signal, and tell whether it did. */
int msg_local_expiry_end_wait(msg_local_session *s, const msg_local_item *job, int64_t now_ms,
                              bool *died, msg_err *err);

#endif
