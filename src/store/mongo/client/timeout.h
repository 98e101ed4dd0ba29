/* timeout.h - how long a call to MongoDB may take. A call has two deadlines.
 *
 * The reply deadline ends the wait for a reply. Each reply that shows progress moves it, and a
 * command gets more time for its bytes. The driver reports every command to this file, so a call
 * with many commands needs no code for that.
 *
 * The retry deadline ends a loop that repeats something. It does not move, because each attempt can
 * make the same progress again. */
#ifndef MSG_MONGO_CLIENT_TIMEOUT_H
#define MSG_MONGO_CLIENT_TIMEOUT_H

#include <stdint.h>

#include "store/mongo/format/driver.h"

#define MSG_MONGO_TRANSACTION_MS 60000 /* By default, the server ends a transaction at this age. */

typedef struct msg_mongo_timeout {
  int64_t ms;
  int64_t progress_ms; /* The call began or last made progress at this monotonic time. */
  bool is_fixed;       /* While the caller sets this, nothing moves the reply deadline. */
  bool limits_silence; /* Each answer of a connection's handshake and login moves it too. */
  _Atomic int64_t *shared_progress_ms; /* If this is set, other threads read the progress here. */
  /* The remaining fields are private. */
  int64_t upload_ms;               /* The last command got this much time for its bytes. */
  bool has_given_up;               /* A loop has reached its retry deadline. */
  mongoc_client_t *client;         /* This is NULL unless the reply deadline is enforced. */
  struct msg_mongo_timeout *outer; /* The thread enforced this timeout before. */
} msg_mongo_timeout;

/** Adds the callbacks by which a pool reports its commands. Their context is NULL, or points to the
 *  login_grace_until_ms of cluster.h. */
void msg_mongo_timeout_callbacks(mongoc_apm_callbacks_t *callbacks);
/** Enforces the reply deadline for the commands of this thread, until the same thread calls
 *  msg_mongo_timeout_end. Without this, each reply has the pool's socket timeout. A later call
 *  changes the client. */
void msg_mongo_timeout_enforce(msg_mongo_timeout *t, mongoc_client_t *client);
void msg_mongo_timeout_end(msg_mongo_timeout *t);
bool msg_mongo_timeout_is_enforced(const msg_mongo_timeout *t);
/** Returns the time until the reply deadline, which is negative once that has passed. */
int64_t msg_mongo_timeout_left_ms(const msg_mongo_timeout *t);
/** Starts the timeout again for a reason that no reply shows, and adds `extra_ms` to it once. */
void msg_mongo_timeout_restart(msg_mongo_timeout *t, int64_t extra_ms);

typedef struct msg_mongo_retry {
  msg_mongo_timeout *timeout;
  int64_t until_ms;   /* This is the retry deadline, by the monotonic clock. */
  unsigned overloads; /* The thread had met so many overload errors before the loop. */
} msg_mongo_retry;

/** Call this before a loop's first attempt. Once a loop has given up, no later one of the same call
 *  repeats anything. */
msg_mongo_retry msg_mongo_retry_begin(msg_mongo_timeout *t);
/** Pauses and returns true if another attempt can then begin before the retry deadline. Once the
 *  loop has met an overloaded server, an exponential backoff replaces `pause_ms`. */
bool msg_mongo_retry_after(const msg_mongo_retry *retry, int64_t pause_ms);

#endif
