/* notify.h - wakes the threads, in all processes, that listen to a file. A signal may get lost, so
 * listeners also poll slowly. Nothing here disturbs SQLite's locks on the file. */
#ifndef MSG_BASE_NOTIFY_H
#define MSG_BASE_NOTIFY_H

#include <stdint.h>

#include "base/err.h"
#include "base/file.h"

typedef struct msg_notify msg_notify;

enum msg_notice {
  MSG_NOTIFY_NOTHING,
  MSG_NOTIFY_SIGNAL, /* There was a signal, or the file was moved or removed. */
  MSG_NOTIFY_STOPPED /* Every wait returns this after msg_notify_stop. */
};

/** Wake the listeners of the file `id`, which lies at `path`. Thread: any. */
void msg_notify_signal(const char *path, const msg_file_id *id);

/** Listen to the file `id` at `path`, which is borrowed.
 *  Owns:   *out is the caller's (msg_notify_free).
 *  Errors: MSG_NOMEM. */
int msg_notify_new(const char *path, const msg_file_id *id, int64_t poll_pause_ms, msg_notify **out,
                   msg_err *err);
void msg_notify_free(msg_notify *n);
/** Wait for at most timeout_ms. Thread: one. */
enum msg_notice msg_notify_wait(msg_notify *n, int64_t timeout_ms);
/** Tell whether signals are polled for. Thread: any. */
bool msg_notify_polls(const msg_notify *n);
/** Name the mechanism, such as "inotify" or "poll". The text is static. Thread: any. */
const char *msg_notify_how(const msg_notify *n);
/** End the current and every later wait. Thread: any. */
void msg_notify_stop(msg_notify *n);

#endif
