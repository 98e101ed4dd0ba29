/* registry_int.h - the registry as engine/ sees it. */
#ifndef MSG_ENGINE_REGISTRY_INT_H
#define MSG_ENGINE_REGISTRY_INT_H

#include "engine/node/cursor.h"
#include "engine/node/registry.h"

/** The cursor of a registered store, with one more reference to the store. NULL: not registered, or
 *  by another process. */
msg_cursor *msg_registry_cursor(msg_store *store);
/** Moves a store from one fork generation to another. The caller holds the global lock. */
void msg_registry_inherit_locked(const msg_store *store, int parent, int child);

#endif
