/* flow.h - the session operations with which the engine keeps a topic within its limits.
 * "Depth" means the same as in msg_count. With MSG_CAP_HOST_TXN, call all but `senders` and
 * `claimed` inside transaction.atomically. */
#ifndef MSG_STORE_FLOW_H
#define MSG_STORE_FLOW_H

#include "base/err.h"
#include "store/types.h"

typedef struct msg_session msg_session;

typedef struct msg_usage {
  int64_t depth;
  int64_t senders; /* The number of senders that have a part in the depth. */
  int64_t own;     /* The part of the sender in question. */
} msg_usage;

/* Both borrow their texts. A non-zero return of the first stops the listing with that code. */
typedef int (*msg_sender_fn)(void *arg, const char *topic, const char *sender, int64_t depth,
                             msg_err *err);
typedef bool (*msg_topic_test_fn)(void *arg, const char *topic);

struct msg_flow_ops {
  /** Keep counters for a topic, so that `measure` takes constant time. This slot and the next need
   *  MSG_CAP_HOST_TXN. Any other store counts the messages for each measurement. */
  int (*track)(msg_session *, const char *topic, msg_err *);
  /** Drop the counters of the topics for which `keeps` is false. */
  int (*untrack)(msg_session *, msg_topic_test_fn keeps, void *arg, msg_err *);

  /** Errors: MSG_NOTFOUND, without a text, if the topic has to be tracked first. */
  int (*measure)(msg_session *, const char *topic, const char *sender, msg_usage *out, msg_err *);
  /** List each sender's depth, for a topic that can be measured or (NULL) for all topics. The rows
   *  of one topic are adjacent. */
  int (*senders)(msg_session *, const char *topic, msg_sender_fn, void *arg, msg_err *);
  /** Count the messages whose lease still holds, for each of n (> 0) topics that are sorted by
   *  strcmp. This reads the claims of all topics once. */
  int (*claimed)(msg_session *, const char *const *topics, size_t n, int64_t *counts, msg_err *);

  /** Find up to *n (> 0) of the oldest unclaimed messages of a topic that can be measured, and set
   *  *n to their number. A NULL sender means any. */
  int (*oldest)(msg_session *, const char *topic, const char *sender, msg_oid *ids, size_t *n,
                msg_err *);
  /** Remove those of the topic's messages that are neither claimed nor dead by now. `keep_ms` is
   *  how long the topic keeps history, or 0. */
  int (*drop)(msg_session *, const char *topic, const msg_oid *ids, size_t n, int64_t keep_ms,
              int64_t *dropped, msg_err *);
};

#endif
