/* unserved_task.h - keeps the jobs of a scheduled task that no worker has from accumulating.
 *
 * The task may have been deleted, or its program may only be down, so its schedule has to stay. One
 * waiting job stands for all its ticks, as it does when no worker claims at all. */
#ifndef MSG_ENGINE_COORDINATION_UNSERVED_TASK_H
#define MSG_ENGINE_COORDINATION_UNSERVED_TASK_H

#include "store/session.h"

/** Sets *is_covered if a task has declared the schedule `name`, a job like `job` is ready, and no
 *  worker serves the task. A user who may not find that out gets false. */
int msg_unserved_task_check(msg_session *session, const char *name, const msg_message *job,
                            bool *is_covered, msg_err *err);

#endif
