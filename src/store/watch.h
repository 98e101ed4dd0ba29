/* watch.h - a watch reports changes in a store. It belongs to one cursor thread, unless a slot says
 * otherwise. */
#ifndef MSG_STORE_WATCH_H
#define MSG_STORE_WATCH_H

#include "base/err.h"
#include "store/types.h"

typedef struct msg_watch msg_watch;

struct msg_watch_ops {
  /** Before the first watch_next, and before another thread knows the watch: leave the lanes to a
   *  second watch, for a thread of their own, so that answers never wait behind other messages.
   *  *lanes (NULL: it stays whole) takes watch_next alone: wake, info and close of the first cover
   *  both. The two tell their events in no common order. After an error: close it.
   *  Only with MSG_CAP_SERVER. */
  int (*watch_split)(msg_watch *, msg_watch **lanes, msg_err *);
  /** Block until something may have changed or the monotonic deadline. MSG_TIMEOUT is normal. Also
   *  returns CHANGED when a deadline of the store passes and when the process of a claim's owner
   *  ends. MSG_SHUTDOWN after watch_wake. The first call after watch_open returns CHANGED: what
   *  came before is not known. MSG_UNAVAILABLE: the place is gone (file replaced or removed): close
   *  it. */
  int (*watch_next)(msg_watch *, int64_t deadline_mono_ms, msg_event *out, msg_err *);
  void (*watch_wake)(msg_watch *); /* any thread: end the current and every later watch_next */
  /** While muted, the watch touches nothing of the store: a reader of an embedded file can be in
   *  its writer's way. Returns when it touches nothing any more. A watch is born unmuted, but takes
   *  no lock before its first watch_next. Only with MSG_CAP_HOST_TXN.
   *  Thread: any. Blocks: for the length of one look. */
  void (*watch_mute)(msg_watch *, bool muted);
  void (*watch_info)(const msg_watch *, msg_watch_info *out); /* any thread */
  void (*watch_close)(msg_watch *);
};

/* The first member of an adapter's watch object. */
struct msg_watch {
  const struct msg_watch_ops *ops;
};

#endif
