/* relays.h - the relays of this process, from their start to its exit. */
#ifndef MSG_ENGINE_OUTBOX_RELAYS_H
#define MSG_ENGINE_OUTBOX_RELAYS_H

#include "engine/outbox/relay.h"

/** Finds or starts the relay for a new user. The first caller's settings stay in force. */
int msg_relay_acquire(msg_store *store, const msg_settings *settings, const msg_outbox_ops *ops,
                      const msg_outbox_file *file, const msg_address *address, msg_relay **out,
                      msg_err *err);
/** The last user waits for the deferred commits, and stops the thread if that is done. A thread
 *  that waits for the network is joined later. */
void msg_relay_release(msg_relay *relay);
/** Before the file is closed: gives the last user's backlog a moment to drain, then cleans up. */
void msg_relay_finish(msg_relay *relay);

/** Takes a reference to the relay after `previous`, and releases that one. Begin with NULL, and go
 *  on until the result is NULL. Unless `store` is NULL, this skips the relays of other stores. */
msg_relay *msg_relays_next(msg_relay *previous, const msg_store *store);

typedef void (*msg_relays_fn)(void *arg, const char *path, size_t entries);
/** Waits as an exit does, and then reports each file of which this process has committed entries
 *  that remain. */
void msg_relays_drain(msg_relays_fn fn, void *arg);

#endif
