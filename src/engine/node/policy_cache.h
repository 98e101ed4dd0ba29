/* policy_cache.h - a copy of a queue's policies, which any thread may use. See policies.h. */
#ifndef MSG_ENGINE_NODE_POLICY_CACHE_H
#define MSG_ENGINE_NODE_POLICY_CACHE_H

#include <stdatomic.h>

#include "base/thread.h"
#include "store/policy_set.h"
#include "store/store.h"

enum { MSG_POLICIES_MAX = 1000, MSG_POLICIES_REFRESH_MS = 1000 };

typedef struct msg_policy_cache {
  atomic_int refs;
  msg_mutex *mtx; /* It guards replacing the members below, and taking a reference to `set`. */
  msg_policies *_Atomic set;
  _Atomic int64_t due_ms;  /* The monotonic time of the next read; 0 before the first. */
  _Atomic int64_t read_ms; /* The wall-clock time of the last read. */
  atomic_uint generation;
  atomic_bool is_forbidden; /* The server has refused the last read. */
  atomic_bool is_refreshed; /* See msg_registry_refresh_policies. */
} msg_policy_cache;

/** Returns an empty copy with one reference, or NULL if memory is out. */
msg_policy_cache *msg_policy_cache_new(void);
/** Gives up a reference. NULL is allowed. */
void msg_policy_cache_release(msg_policy_cache *cache);

/** Reads the policies now. A user who may only read the messages gets none, and no error. */
int msg_policy_cache_read(msg_policy_cache *cache, msg_store *store, msg_session *session,
                          msg_err *err);
/** Reads a server's policies if they are due, and returns the monotonic time for the next call. */
int64_t msg_policy_cache_refresh(msg_policy_cache *cache, msg_store *store,
                                 const msg_settings *settings);

#endif
