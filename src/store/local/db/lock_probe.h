/* lock_probe.h - finds out whether one transaction of another connection keeps a file locked. */
#ifndef MSG_LOCAL_LOCK_PROBE_H
#define MSG_LOCAL_LOCK_PROBE_H

#include "store/local/db/host.h"

/** Tell whether the write lock stays taken for a second in which nobody commits. The answer is
 *  false if the host itself is the cause, or if no second connection can write to the file.
 *  Locks:  It takes a free write lock for a moment, and writes nothing.
 *  Blocks: up to two seconds.  Errors: MSG_NOMEM, MSG_INTERRUPTED. */
int msg_local_stays_locked(const msg_host *host, bool *out, msg_err *err);

#endif
