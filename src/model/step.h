/* step.h - a step is a part of a job that has finished, so that a later attempt can skip it. */
#ifndef MSG_MODEL_STEP_H
#define MSG_MODEL_STEP_H

#include "base/oid.h"
#include "model/value.h"

/* These limits are in bytes. The size of a progress is that of its JSON text. */
enum { MSG_STEP_NAME_MAX = 255, MSG_STEP_RESULT_MAX = 1 << 20, MSG_PROGRESS_MAX = 4096 };

/* The first three members identify a step. */
typedef struct msg_step {
  msg_oid id;
  int64_t sent_ms; /* The job's timestamp tells it apart from an earlier job with the same id. */
  const char *name;
  char token[MSG_OID_HEX + 1]; /* This is the claim that has recorded the step. */
  bool allow_lapsed; /* That claim counts even if its lease has ended. It is not stored. */
  int64_t recorded_ms;
  msg_value result;
} msg_step;

/** Make a copy that owns its name and result. After MSG_NOMEM, *out is empty. */
int msg_step_copy(msg_step *out, const msg_step *step, msg_err *err);
/** Free such a copy. */
void msg_step_clear(msg_step *step);
/** Report that the job has this step already. Returns MSG_EXISTS. */
int msg_step_exists(void *unused, const msg_step *step, msg_err *err);

#endif
