/* counters.h - the session operations for a queue's event counters.
 *
 * Adapters do the counting, because only they see a message expire or run out of attempts. The
 * counters are totals over all processes, and their sums only grow while counting is enabled. */
#ifndef MSG_STORE_COUNTERS_H
#define MSG_STORE_COUNTERS_H

#include "model/tally.h"

typedef struct msg_session msg_session;

/* How far one subscription is behind. */
typedef struct msg_lag {
  const char *node, *pattern;
  int64_t backlog; /* The broadcasts that it can still take. */
  int64_t missed;  /* The broadcasts that expired before it took them. */
} msg_lag;

/* Receives one borrowed row and must not call the store. A non-zero return stops the listing. */
typedef int (*msg_lag_fn)(void *arg, const msg_lag *row);

struct msg_counter_ops {
  /** Start counting, or stop and discard the totals. Doing either twice is no error. */
  int (*enable)(msg_session *, bool enabled, msg_err *);
  /** Count events that happened outside the store. This does nothing while counting is disabled. */
  int (*add)(msg_session *, const msg_tally *, msg_err *);
  /** Apply msg_tally_fold to the totals in one atomic step, unless counting is disabled. */
  int (*fold)(msg_session *, const msg_tally *idle, msg_err *);
  /** Remove a bounded number of expired messages, so that they are counted. */
  int (*sweep)(msg_session *, msg_err *);
  /** Fill an empty tally with the totals, which include all that this process did. The caller
   *  clears the tally, also after a failure. */
  int (*read)(msg_session *, bool *enabled, msg_tally *out, msg_err *);
  /** List the subscriptions whose progress is known. This works while counting is disabled too.
   *  Without `backlog`, that field is 0 and the call is cheaper. */
  int (*lag)(msg_session *, bool backlog, msg_lag_fn, void *arg, msg_err *);
};

#endif
