/* cache.h - Morphium's cache synchronisation protocol, which docs/messaging/locks.md describes.
 *
 * A msg_cache holds the tables that one connection has registered, and belongs to the thread inside
 * that connection. It receives through an automatic node of its own, so that no await, pause or
 * shared sender id can take a notice away from it. */
#ifndef MSG_ENGINE_CACHE_H
#define MSG_ENGINE_CACHE_H

#include "engine/node/node.h"

typedef struct msg_cache msg_cache;

enum msg_cache_step { MSG_CACHE_POLL, MSG_CACHE_WAIT, MSG_CACHE_ANSWER };

typedef struct msg_cache_host {
  /** Prepare a call. Each step needs a new one, because the last may have begun a transaction. */
  int (*call)(void *arg, enum msg_cache_step step, msg_call *out, msg_err *err);
  /** Delete the rows whose key is among `ids`, a JSON array of arrays, or all if it is NULL. */
  int (*evict)(void *arg, const char *table, const char *key, const char *ids, msg_err *err);
  void *arg;
} msg_cache_host;

/** Broadcast a notice for a JSON array of ids, or for the whole type if `ids` is NULL. */
int msg_cache_invalidate(msg_node *node, msg_call *call, const char *type, const char *ids,
                         msg_oid *id, msg_err *err);
/** Refuse a malformed type, and "ALL" unless it is allowed. */
int msg_cache_check_type(const char *type, bool allow_all, msg_err *err);

/** The node must outlive the cache. */
int msg_cache_new(msg_node *node, msg_cache **out, msg_err *err);
/** Register a table; the engine does not interpret `table` and `key`. If it `has_rows`, the next
 *  sync empties it. Errors: MSG_EXISTS if it is registered already. */
int msg_cache_register(msg_cache *cache, msg_call *call, const char *type, const char *table,
                       const char *key, bool has_rows, msg_err *err);

/* The following functions accept a NULL cache. */

/** Return how many tables were registered for the type. */
int64_t msg_cache_unregister(msg_cache *cache, const char *type);
/** Apply the received notices, waiting for the first, and count them. */
int msg_cache_sync(msg_cache *cache, const msg_cache_host *host, int64_t timeout_ms, int64_t *count,
                   msg_err *err);
/** Make the next sync empty every table. */
void msg_cache_mark_stale(msg_cache *cache);
/** Remove the receiving node from the store, if possible. */
void msg_cache_withdraw(msg_cache *cache, msg_call *call);
void msg_cache_free(msg_cache *cache);

#endif
