/* scheduler.h - enqueues the jobs of due schedules. There is no thread and no leader: every claim
 * calls the scheduler, and the store lets one node win each tick. Any thread may call it.
 * It also has a server make the jobs of events that other clients have stored without them,
 * and leaves that to a thread (node/copier.h) while no claim comes. */
#ifndef MSG_ENGINE_COORDINATION_SCHEDULER_H
#define MSG_ENGINE_COORDINATION_SCHEDULER_H

#include "base/err.h"

struct msg_list;
struct msg_wait;

/** Enqueue what is due, before a claim looks for jobs. Usually this only reads the clock. */
int msg_scheduler_run(const struct msg_wait *wait, msg_err *err);
/** Note a claim's result. A job of a subscription can arrive before the scheduler knows of any. */
void msg_scheduler_note_jobs(const struct msg_wait *wait, const struct msg_list *jobs);
/** Shorten the claim's next sleep, so that it ends when the scheduler has to run. */
void msg_scheduler_limit_sleep(struct msg_wait *wait);

#endif
