/* health.h - what this process knows about an outage of a store's server.
 *
 * A timeout starts a thread that probes the server until it answers. Once the outage is certain, a
 * call that holds a write lock of the host no longer waits for the server. Other calls still do,
 * because they delay nobody else. While the driver reaches any server, the store is at first only
 * suspected, because the replica set may be electing a primary.
 *
 * A session `is_optional` while its caller can do without the server, as a send can that goes to
 * the outbox. It fails at once unless the store is up, and else after MSG_SILENCE_MS without any
 * answer. That makes the store suspected.
 *
 * Any thread may call these functions. They do nothing for a store without a msg_health. */
#ifndef MSG_STORE_HEALTH_H
#define MSG_STORE_HEALTH_H

#include "store/store.h"

enum { MSG_SILENCE_MS = 1000 };

enum msg_health_state {
  MSG_HEALTH_UP,
  MSG_HEALTH_SUSPECTED, /* A call has timed out, but the servers may only be holding an election. */
  MSG_HEALTH_DOWN
};

/** Give the store a msg_health unless it has one. The probes use the first caller's settings. */
int msg_health_open(msg_store *store, const msg_settings *settings, msg_err *err);
/** End the probes for good. This returns false if one is still running at the deadline. */
bool msg_health_stop(msg_store *store, int64_t deadline_ms);
/** Free the msg_health after a successful stop, once no thread of its store is left. */
void msg_health_free(msg_health *health);

/** Note that a command has failed with MSG_UNAVAILABLE. Its call may still repeat it. */
void msg_health_note_error(const msg_store *store, const msg_err *error);
/** Tell whether a command has failed since the given monotonic time. */
bool msg_health_failed_since(const msg_store *store, int64_t since_ms);
/** Report what a call has found out. `error` may be NULL. Only MSG_HEALTH_UP lowers the state. */
void msg_health_report(const msg_store *store, enum msg_health_state state, const msg_err *error);
enum msg_health_state msg_health_get(const msg_store *store);

/** During an outage, give the next probe a moment, and fail with MSG_UNAVAILABLE if it goes on. */
int msg_health_require(const msg_store *store, msg_err *err);
/** Tell whether the session's caller holds a write lock during an outage, or is optional while the
 *  store is not up. NULL is allowed. */
bool msg_health_forbids_wait(const msg_session *session);
/** Fail with MSG_UNAVAILABLE if that is so, in the first case as msg_health_require does. */
int msg_health_check(const msg_session *session, msg_err *err);
/** Connect a store that was opened without the network, and let the caller's `session` join the
 *  queue. It may be NULL. */
int msg_health_connect(msg_store *store, msg_session *session, msg_err *err);
/** Tell whether that has succeeded. */
bool msg_health_is_connected(const msg_store *store);
/** Ask whether the server answers. While it is being probed, this fails without waiting. */
int msg_health_ping(msg_session *session, msg_err *err);

#endif
