/* unknown_task.h - the reason of a job that a worker has postponed because it lacks the job's task.
 *
 * Such a reason begins with a code, which is stored and must not change. The worker's own words
 * follow. A store removes the reason when the job is claimed again. */
#ifndef MSG_MODEL_UNKNOWN_TASK_H
#define MSG_MODEL_UNKNOWN_TASK_H

#include <string.h>

#define MSG_REASON_UNKNOWN_TASK "unknown_task: "
/* All texts that begin with the code sort before this one. */
#define MSG_REASON_UNKNOWN_TASK_END "unknown_task:!"

static inline bool msg_reason_is_unknown_task(const char *reason) {
  return reason && strncmp(reason, MSG_REASON_UNKNOWN_TASK, strlen(MSG_REASON_UNKNOWN_TASK)) == 0;
}

#endif
