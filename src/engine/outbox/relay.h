/* relay.h - the thread that delivers a backlog to its store, in order and exactly once.
 *
 * A process has one relay for each pair of file and store. Any thread may call these functions.
 * A child made by fork() starts its own relays and must not touch those of its parent.
 *
 * A relay that has waited for its turn also delivers the settlements and sends of other writers, so
 * that several processes share one majority write. If the store refuses that, each writer's batches
 * go separately. Merged batches are halved if they are too large with the jobs of their events,
 * which only the store can tell.
 *
 * A deferred commit returns before its rows are delivered. Instead, the next call of the process
 * that could miss those rows waits for them, or else the relay's last user or the exit.
 *
 * A relay outlives its last user while entries are waiting. */
#ifndef MSG_ENGINE_OUTBOX_RELAY_H
#define MSG_ENGINE_OUTBOX_RELAY_H

#include "engine/node/node.h"
#include "engine/outbox/backlog.h"
#include "store/health.h"

/* Another process gets this long to deliver its own batch. */
enum { MSG_RELAY_TURN_MS = 250 };

typedef struct msg_relay msg_relay;

typedef struct msg_relay_status {
  size_t count, bytes; /* of the backlog */
  bool is_undecided;   /* Rows of a former address may join the backlog once the server answers. */
  int64_t attempts;    /* failures since the last progress */
  msg_err error;       /* the last of them */
} msg_relay_status;

msg_backlog *msg_relay_backlog(msg_relay *relay);
const msg_settings *msg_relay_settings(const msg_relay *relay);
msg_relay_status msg_relay_get_status(msg_relay *relay);

/** Waits briefly until the batches of other processes are delivered, unless one transaction can
 *  deliver them together with later ones. A commit calls this with the file's write lock, so that
 *  the next committers queue for that lock instead of all polling the store for their turn. */
void msg_relay_await_others(msg_relay *relay);

enum msg_relay_wait {
  /* The timeout restarts with each delivery. Unless the caller has a write lock, it also restarts
   * with the progress within a delivery. Lasting failures end the wait. */
  MSG_RELAY_PROGRESS,
  MSG_RELAY_BRIEFLY, /* the timeout is fixed; lasting failures end the wait */
  MSG_RELAY_FLUSH    /* the timeout is fixed, and refused batches are tried again */
};
constexpr uint64_t MSG_ALL_ENTRIES = UINT64_MAX;
/** Waits until the present entries up to `serial` have been delivered or refused. `call` supplies
 *  the interrupt probe and the session for msg_health_check, and may be NULL.
 *  Errors: MSG_UNAVAILABLE, MSG_INTERRUPTED. */
int msg_relay_wait(msg_relay *relay, uint64_t serial, enum msg_relay_wait how, int64_t timeout_ms,
                   const msg_call *call, msg_err *err);
/** Does the same for a caller that goes on after a failure, because a batch that is stuck must not
 *  stop the process's workers. Such a caller first asks msg_relay_is_moving. */
int msg_relay_await(msg_relay *relay, uint64_t serial, int64_t timeout_ms, const msg_call *call,
                    msg_err *err);
/** Returns false in an outage, or if nothing has been delivered since msg_relay_await failed. */
bool msg_relay_is_moving(msg_relay *relay);

/** Notes that the entries up to `serial` belong to deferred commits. */
void msg_relay_defer(msg_relay *relay, uint64_t serial);
/** Counts all present entries as deferred. Returns false if no commit has been deferred yet. */
bool msg_relay_extend_deferral(msg_relay *relay);
/** Waits for the deferred commits while the relay is moving. Returns false if there are none. */
bool msg_relay_await_deferred(msg_relay *relay);

#endif
