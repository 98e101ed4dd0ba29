/* runs.h - writes the runs of jobs to msg_store_run, and removes the old ones. See store/history.h.
 *
 * The first run creates the table. A row's seq begins with the time at which it expires, so the old
 * rows are at the front of the table and need no index. Record an ending inside the msg_local_write
 * that causes it, while the job and its claim are still stored. */
#ifndef MSG_LOCAL_RUNS_H
#define MSG_LOCAL_RUNS_H

#include "store/local/db/session.h"

/* This SQL creates the table unless it exists. */
extern const char msg_local_runs_sql[];

/* The low bits of a seq tell apart the runs that expire in the same millisecond. */
#define MSG_LOCAL_RUN_BITS      20
#define MSG_LOCAL_RUNS_BY_ID    "INDEXED BY sqlite_autoindex_msg_store_run_1"
#define MSG_LOCAL_RUNS_BY_TOPIC "INDEXED BY sqlite_autoindex_msg_store_run_2"

typedef struct msg_local_ending {
  enum msg_outcome outcome;
  int64_t now_ms;
  const char *error, *detail;
  const msg_value *const *results; /* NULL, or one for each message, which may be NULL too. */
  int32_t attempt;                 /* Unless it is 0, it replaces the stored number. */
  int64_t keep_ms;                 /* If it is 0, `policies` decide by topic. */
  const msg_policies *policies;
} msg_local_ending;

/** Record the ending of the messages from seq `first` to `last`, as far as they are jobs and keep
 *  history. Without a keep_ms or a policy that has one, this runs no statement. */
int msg_local_runs_add(msg_local_session *s, const msg_local_ending *ending, int64_t first,
                       int64_t last, msg_err *err);
/** Store the error and detail of a failure that is reported after a sweep has ended its claim. They
 *  replace the sweep's own error in that claim's run, and in the dead letter if the job is one. */
int msg_local_runs_amend(msg_local_session *s, const msg_settle_item *claim, const msg_settle *how,
                         msg_err *err);
/** Lend the stored policies of any queue of the file, until the next call or the write's end. */
int msg_local_runs_policies(msg_local_session *s, const char *queue, const msg_policies **out,
                            msg_err *err);
/** Remove a batch of expired runs in a write of its own, if that is due and the file is free. */
int msg_local_runs_sweep(msg_local_session *s, int64_t now_ms, msg_err *err);

#endif
