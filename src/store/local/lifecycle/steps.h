/* steps.h - the steps and the progress of jobs. See store/steps.h.
 *
 * The first write creates both tables, and a trigger that removes a job's rows with the job. So
 * they also go when an older version removes it. */
#ifndef MSG_LOCAL_STEPS_H
#define MSG_LOCAL_STEPS_H

#include "store/local/db/session.h"

/* This SQL creates the tables unless they exist. */
extern const char msg_local_steps_sql[];

int msg_local_steps_list(msg_session *base, const msg_step_filter *filter, msg_step_fn fn,
                         void *arg, msg_err *err);
int msg_local_steps_put(msg_session *base, const msg_step *step, msg_err *err);
/** Store the progress of a claim. Call this inside a msg_local_write. */
int msg_local_progress_put(msg_local_session *s, const msg_settle_item *claim, const char *progress,
                           msg_err *err);
/** Set job->progress if the job's current claim has reported one. */
int msg_local_progress_read(msg_local_session *s, msg_message *job, msg_err *err);

#endif
