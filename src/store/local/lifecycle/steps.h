/* steps.h - the steps and the progress of jobs. See store/steps.h.
 *
 * The first write creates both tables, and a trigger that removes a job's rows with the job. */
#ifndef MSG_LOCAL_STEPS_H
#define MSG_LOCAL_STEPS_H

#include "store/local/db/session.h"

/* This SQL creates the tables unless they exist. */
extern const char msg_local_steps_sql[];

int msg_local_steps_list(msg_session *base, const msg_step_filter *filter, msg_step_fn fn,
                         void *arg, msg_err *err);
int msg_local_steps_put(msg_session *base, const msg_step *step, msg_err *err);
int msg_local_steps_remove(msg_session *base, const msg_step *steps, size_t n, msg_err *err);
/** Insert the msg_step `arg`, which may be a signal. Call this inside a msg_local_write. */
int msg_local_steps_insert(msg_local_session *s, void *arg, msg_err *err);
int msg_local_steps_has_signal(msg_local_session *s, const msg_oid *id, int64_t sent_ms,
                               const char *name, bool *out, msg_err *err);
/** Replace the job's row of progress. Call this inside a msg_local_write. */
int msg_local_progress_put(msg_local_session *s, const msg_oid *id, const char *token,
                           const char *value, msg_err *err);
/** Set *out to a copy of that row's value, if the row has this token. */
int msg_local_progress_read(msg_local_session *s, const msg_oid *id, const char *token, char **out,
                            msg_err *err);

#endif
