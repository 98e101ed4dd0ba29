/* holder.h - the rows of msg_store_holder, which tie leases to the life of their process.
 *
 * A sweep ends the leases of a dead process that has such a row. A process gets its row with a
 * claim, and deletes it when it leaves the file in an orderly way. Its leases then last until their
 * end, as they do on MongoDB. */
#ifndef MSG_LOCAL_HOLDER_H
#define MSG_LOCAL_HOLDER_H

#include "store/local/db/session.h"

/** Give `process` its row. This runs in the write that makes a lease. */
int msg_local_holder_add(msg_local_session *s, const char *process, msg_err *err);

/** Count a host's session that was opened. */
void msg_local_holder_session_opened(msg_local_store *store);
/** Count one that was closed. After the last, this process's row is deleted by a new connection. */
void msg_local_holder_session_closed(msg_local_store *store);

#endif
