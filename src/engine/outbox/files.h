/* files.h - following the host's files, and their write locks. */
#ifndef MSG_ENGINE_OUTBOX_FILES_H
#define MSG_ENGINE_OUTBOX_FILES_H

#include "engine/outbox/channel.h"

int msg_channel_attach(msg_channel *channel, const msg_outbox_file *file, msg_channel_file **out,
                       msg_err *err);
/** Catches up with every file of the host. Returns MSG_NOTFOUND if none has an outbox table. */
int msg_channel_refresh(msg_channel *channel, enum msg_refresh what, msg_err *err);
/** Loads the outbox rows that other processes have committed, so that the caller can wait for the
 *  edits among them. It does nothing within 20 ms of its last load, because frequent calls such as
 *  acknowledgements use it, and reading the files costs as much as a round trip to the server.
 *
 *  A call can therefore miss an undelivered edit that is less than 20 ms old. That is harmless: the
 *  COMMIT of an edit waits longer than that for its delivery, so it has not returned yet, and
 *  nobody can rely on the edit coming before the call. */
int msg_channel_load_edits(msg_channel *channel, msg_err *err);
/** Tells whether the host or the channel holds the write lock of one of the host's files. */
bool msg_channel_holds_write_lock(const void *channel);
/** Holds the write lock of main, so that no settlement commits there. This does nothing if the host
 *  has that lock itself, or if it cannot be had. Errors: MSG_BUSY, MSG_NOMEM. */
int msg_channel_lock_main(msg_channel *channel, msg_err *err);
void msg_channel_unlock_main(msg_channel *channel);

#endif
