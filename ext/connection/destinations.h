/* destinations.h - counts the rows in the outboxes of the host's files, whatever nodes are open. */
#ifndef MSG_EXT_DESTINATIONS_H
#define MSG_EXT_DESTINATIONS_H

#include "engine/outbox/channel.h"
#include "ext/connection/connection.h"

/** Calls `fn` once for each destination except those of `own`, which may be NULL, and returns its
 *  first failure. A file that cannot be read ends the listing without an error, so that it
 *  suppresses no other finding or metric. */
int msg_connection_destinations(msg_connection *c, const msg_channel *own, msg_destination_fn fn,
                                void *arg, msg_err *err);

#endif
