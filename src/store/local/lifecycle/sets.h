/* sets.h - the members of sets, and the jobs that wait for them (model/dependency.h).
 *
 * A job with part_of or wait_for has the bit MSG_LOCAL_IN_SETS and a row in msg_store_dependency.
 * While it waits, its deliver_at is raised by MSG_LOCAL_WAIT_OFFSET, so that it counts as a
 * delayed job. Triggers keep the rows in step with the jobs, and note in
 * msg_store_undecided which sets a transaction has changed. The last step before the commit decides
 * about the jobs that wait for those sets. A sweep finds what was left undecided.
 *
 * The removal of a member gives the jobs that it fails their reason, and the value 2 in the column
 * `waiting`. Only the decision buries them, so that the transaction can still remove them too.
 *
 * The first job that uses a set creates the tables and triggers. */
#ifndef MSG_LOCAL_SETS_H
#define MSG_LOCAL_SETS_H

#include "store/local/db/session.h"

/* This SQL creates the missing tables, but no trigger on the messages. */
extern const char msg_local_sets_sql[];

/** Record the sets of a job that was just inserted. Call it inside a msg_local_write. */
int msg_local_sets_add(msg_local_session *s, const msg_message *job, msg_err *err);
/** Fill part_of, wait_for, runs_on_failure and waiting of a job that has MSG_LOCAL_IN_SETS. */
int msg_local_sets_fill(msg_local_session *s, msg_message *job, msg_err *err);
/** Fail the jobs that wait for the sets of the messages from `first` to `last`, which the caller is
 *  about to remove. The tables must exist. */
int msg_local_sets_fail(msg_local_session *s, int64_t first, int64_t last, msg_err *err);
/** Tell whether the file has the tables and triggers. */
int msg_local_sets_exist(msg_local_session *s, bool *exist, msg_err *err);
/** Tell whether a set has changed since the last decision. */
int msg_local_sets_undecided(msg_local_session *s, bool *undecided, msg_err *err);
/** Release or bury the jobs that wait for the changed sets of any queue. This is the session's
 *  `before_commit`. `for_host` says that the transaction stays open if its commit is busy. */
int msg_local_sets_decide(msg_local_session *s, bool for_host, msg_err *err);

/** This is admin.sets. */
int msg_local_sets_list(msg_session *base, const char *name, msg_set_fn fn, void *arg,
                        msg_err *err);

#endif
