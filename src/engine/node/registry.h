/* registry.h - the stores and nodes of this process. */
#ifndef MSG_ENGINE_REGISTRY_H
#define MSG_ENGINE_REGISTRY_H

#include "store/store.h"

/* What a process opened is not usable in a child made by fork(): the child's registry starts empty,
 * and it may open anew. Nothing of the parent's is freed there. All functions: any thread, hold no
 * lock. */

/** The store known under `key`, with a reference; NULL if none. */
msg_store *msg_registry_find(const char *key);
/** Register `store` under `key` (copied) and take a reference; if another thread was faster,
 *  `store` is closed and *out is the other.
 *  Errors: MSG_NOMEM (store closed). */
int msg_registry_add(const char *key, msg_store *store, msg_store **out, msg_err *err);
/** Returns the copier of a store to which the caller has a reference, or NULL if it has none. */
struct msg_copier *msg_registry_copier(const msg_store *store);
/** Returns the policies that the nodes of a server's store share, or NULL for another store. */
struct msg_policy_cache *msg_registry_policies(const msg_store *store);
/** From now on, a thread reads those policies once a second, with a copy of these settings. */
void msg_registry_refresh_policies(const msg_store *store, const msg_settings *settings);
/** Tells whether the process has no store, and so none of their threads. Hold the global lock. */
bool msg_registry_is_empty_locked(void);
/** One more reference. */
void msg_registry_ref(msg_store *store);
/** Give a reference back; the last closes the store. Blocks: up to 2 s when a thread of it has to
 *  end first; what takes longer is closed later. A server's store that has nothing left to write
 *  stays for 10 s, so that a host with a connection for each request keeps what it knows. */
void msg_registry_unref(msg_store *store);
/** Forget the key (its file was replaced): who holds it keeps it, a new open makes a new one. */
void msg_registry_forget(msg_store *store);

/** Once per process: fork guard, orderly stop at exit (bounded: 2 s). Errors: MSG_NOMEM. */
int msg_engine_start(msg_err *err);
/** Exit handlers that were registered since (a driver's, its TLS library's) run before that stop:
 *  register it behind them once more. Errors: MSG_NOMEM. */
int msg_engine_stop_first(msg_err *err);

#endif
