/* history.h - the runs of a queue's jobs: what an adapter records, and how they are read.
 *
 * An adapter writes a run in the transaction that ends the attempt or removes the job, if the job's
 * topic keeps history. Only jobs have runs. A run lives for keep_ms from its end, and is not shown
 * after that. The adapter cuts its value with msg_run_truncate; the engine has cut the rest.
 *
 *   ending                                outcome                keep_ms comes from
 *   settle                                msg_history_outcome    msg_actor.policies
 *   a settlement in transaction.apply     msg_history_outcome    msg_settle_item.keep_ms
 *   admin.remove, admin.purge             cancelled              msg_actor.policies
 *   a removal in transaction.apply        cancelled              msg_policies_load
 *   a cancelled or dropped send           cancelled              msg_policies_load
 *   a put that replaces                   cancelled              msg_put.keep_ms
 *   flow.drop                             cancelled              its argument
 *   the end of a lease or of its process  lost, or dead          msg_policies_load
 *   the end of a lifetime                 cancelled              msg_policies_load
 *   any other burial                      dead                   msg_policies_load
 *
 * An adapter loads the policies only when it has such an ending to write. A job that is buried or
 * removed with the reason MSG_REASON_IN_TRANSIT gets no run. */
#ifndef MSG_STORE_HISTORY_H
#define MSG_STORE_HISTORY_H

#include "base/err.h"
#include "model/run.h"
#include "store/policy_set.h"
#include "store/types.h"

typedef struct msg_runs msg_runs; /* An open listing. */

typedef struct msg_run_filter {
  const msg_oid *id;        /* NULL selects every id. */
  const char *topic;        /* NULL selects every topic. */
  int64_t from_ms, to_ms;   /* The inclusive range of finished_ms. */
  enum msg_outcome outcome; /* MSG_OUTCOME_NONE selects every outcome. */
  msg_search search;
  bool newest_first; /* The runs come by descending finished_ms. */
  bool durable;      /* A replica set shows only what a failover cannot undo. */
  /* The caller does not read these members of a run, so the store may leave out all but the id
   * and the key. */
  unsigned unused;
  size_t batch; /* Unless this is 0, a server sends at most this many runs at a time. */
  /* Unless topic_count is 0, the listing has only these topics, and may leave out all but the
   * newest `batch` runs of each. The filter must then set newest_first and not use MSG_RUN_PAYLOAD.
   * Only with MSG_CAP_SERVER. */
  char *const *topics;
  size_t topic_count;
} msg_run_filter;
#define MSG_RUN_FILTER_INIT                                                                        \
  { .to_ms = INT64_MAX }

struct msg_history_ops {
  /** Open a listing, by an index if the filter has an id, a topic, an outcome or newest_first.
   *  Without newest_first, the runs of one id come in the order in which they ended. The filter is
   *  borrowed for this call only. The listing may stay open during other calls on the session, and
   *  creates nothing in the store. */
  int (*find)(msg_session *, const msg_run_filter *, msg_runs **out, msg_err *);
  /** Remove the run with the id and key that a listing gave. Errors: MSG_NOTFOUND. */
  int (*remove)(msg_session *, const msg_oid *id, const char *key, msg_err *);
};

struct msg_runs_ops {
  /** *out is valid until the next call. Errors: MSG_NOTFOUND after the last run. */
  int (*next)(msg_runs *, msg_run *out, msg_err *);
  void (*close)(msg_runs *);
};

/* The first member of an adapter's listing. */
struct msg_runs {
  const struct msg_runs_ops *ops;
};

/** Return the outcome of a settlement. `dies` says that it makes the job a dead letter. */
static inline enum msg_outcome msg_history_outcome(const msg_settle *how, bool dies) {
  if (dies)
    return MSG_OUTCOME_DEAD;
  if (how->verb == MSG_SETTLE_ACK)
    return MSG_OUTCOME_DONE;
  if (how->verb == MSG_SETTLE_FREE)
    return MSG_OUTCOME_LOST;
  return how->verb == MSG_SETTLE_RELEASE && how->failed ? MSG_OUTCOME_FAILED : MSG_OUTCOME_NONE;
}

#endif
