/* notify.h - receives the signals of db/signal.h, which set the times of the database file.
 *
 * On Linux, inotify reports them without a descriptor on the file. Elsewhere, or when a limit of
 * inotify is reached, stat() is polled. A port to another system replaces notify.c and the one call
 * in db/signal.c. */
#ifndef MSG_LOCAL_NOTIFY_H
#define MSG_LOCAL_NOTIFY_H

#include <stdbool.h>
#include <stdint.h>

#include "base/err.h"

typedef struct msg_local_notify msg_local_notify;

enum msg_local_notice {
  MSG_NOTIFY_NOTHING,
  MSG_NOTIFY_SIGNAL, /* There was a signal, or the file was moved or removed. */
  MSG_NOTIFY_STOPPED /* Every wait returns this after msg_local_notify_stop. */
};

/** Listen to the file at `path`, which is borrowed.
 *  Owns:   *out is the caller's (msg_local_notify_free).
 *  Errors: MSG_NOMEM. */
int msg_local_notify_new(const char *path, int64_t poll_pause_ms, msg_local_notify **out,
                         msg_err *err);
void msg_local_notify_free(msg_local_notify *n);
/** Wait for at most timeout_ms. Thread: one. */
enum msg_local_notice msg_local_notify_wait(msg_local_notify *n, int64_t timeout_ms);
/** Tell whether signals are polled for. Thread: any. */
bool msg_local_notify_polls(const msg_local_notify *n);
/** End the current and every later wait. Thread: any. */
void msg_local_notify_stop(msg_local_notify *n);

#endif
