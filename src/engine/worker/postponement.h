/* postponement.h - for how long a busy worker may put off a job that has to run alone.
 *
 * Nothing is claimed while such a job waits for the running ones. So the worker snoozes it, which
 * also offers it to idle workers. After a minute it keeps the job, so that it cannot starve. */
#ifndef MSG_ENGINE_WORKER_POSTPONEMENT_H
#define MSG_ENGINE_WORKER_POSTPONEMENT_H

#include "base/oid.h"

enum {
  MSG_POSTPONE_MS = 1000,
  MSG_POSTPONE_FOR_MS = 60000,
  MSG_POSTPONED_MAX = 4096 /* The process remembers this many jobs. */
};

/** Tell whether this attempt of the job may be snoozed at the monotonic time `now_ms`. A job that
 *  is lost again has another attempt, and so starts anew. Any thread may call this. */
bool msg_postponement_allows(const msg_oid *id, int64_t attempt, int64_t now_ms);

#endif
