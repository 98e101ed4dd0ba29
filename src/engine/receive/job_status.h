/* job_status.h - finds out what has become of one job, and waits for its end. */
#ifndef MSG_ENGINE_JOB_STATUS_H
#define MSG_ENGINE_JOB_STATUS_H

#include "engine/node/node.h"

/* A status owns its texts and its result. A zeroed one is that of an unknown job. */
typedef struct msg_job_status {
  const char *state; /* This text is static. */
  bool final;        /* The store has the job as done, dead or cancelled. */
  char *topic, *node, *error, *detail;
  char *progress;       /* This is JSON text, or NULL. */
  char *signal, *sleep; /* One of these may name what the job waits for until until_ms. */
  int64_t until_ms;
  int32_t attempts;
  int64_t sent_ms, started_ms, finished_ms; /* A time is 0 if it is unknown or has not come. */
  msg_value result;
} msg_job_status;

/** Look until the status is final or the timeout has passed, and return the last one. This connects
 *  the store only if it needs to. Clear the zeroed *out afterwards, also after a failure.
 *  Errors: MSG_MISUSE if the call is blind; MSG_INTERRUPTED; MSG_SHUTDOWN; the last look's. */
int msg_node_job_status(msg_node *node, msg_call *call, const msg_oid *id, int64_t timeout_ms,
                        msg_job_status *out, msg_err *err);
void msg_job_status_clear(msg_job_status *status);
/** Return the state in which the attempt with this number has left the job, as static text. It is
 *  "superseded" once a later attempt has begun, and NULL for an unknown job. */
const char *msg_job_status_after(const msg_job_status *status, int64_t attempt);

#endif
