/* signals.h - stores signals, and remembers what a snoozed job waits for.
 *
 * Both use the tables of steps.h, because applications list our tables for their migration tools.
 * A wait replaces the job's row of progress, with the token "signal:<time>" or "sleep:<time>". It
 * counts only while that is the job's delivery time, so nothing has to remove it. */
#ifndef MSG_LOCAL_SIGNALS_H
#define MSG_LOCAL_SIGNALS_H

#include "store/local/lifecycle/move.h"

int msg_local_signal(msg_session *base, const msg_step *signal, msg_err *err);
/** Record what `how` names for a job that is being released until job->deliver_at_ms. That time
 *  becomes `now_ms` if the job has the signal already. */
int msg_local_wait_begin(msg_local_session *s, const msg_oid *id, msg_local_item *job,
                         const msg_settle *how, int64_t now_ms, msg_err *err);
/** Keep the wait of a job whose delivery time changes. */
int msg_local_wait_move(msg_local_session *s, const msg_oid *id, int64_t from_ms, int64_t to_ms,
                        msg_err *err);
/** Set job->signal or job->sleep if the job waits, and job->expiry_cause. */
int msg_local_wait_read(msg_local_session *s, msg_message *job, msg_err *err);

#endif
