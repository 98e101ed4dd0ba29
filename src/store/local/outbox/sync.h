/* sync.h - makes the commits to a file as durable as PRAGMA synchronous = EXTRA makes them. */
#ifndef MSG_LOCAL_OUTBOX_SYNC_H
#define MSG_LOCAL_OUTBOX_SYNC_H

#include "store/outbox.h"

/** Implements msg_outbox_ops.sync. */
int msg_local_outbox_sync(const msg_outbox_file *file, msg_err *err);

#endif
