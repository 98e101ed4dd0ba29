/* step.h - a step is a part of a job that has finished, so that a later attempt can skip it.
 * A signal is a named value that somebody sends to a job. It is stored like a step. */
#ifndef MSG_MODEL_STEP_H
#define MSG_MODEL_STEP_H

#include "base/oid.h"
#include "model/value.h"

/* These limits are in bytes. The size of a progress is that of its JSON text. */
enum { MSG_STEP_NAME_MAX = 255, MSG_STEP_RESULT_MAX = 1 << 20, MSG_PROGRESS_MAX = 4096 };
/* A worker copies a signal into a step, which needs room for a longer name and another spelling. */
enum { MSG_SIGNAL_NAME_MAX = 200, MSG_SIGNAL_VALUE_MAX = 1 << 18, MSG_SIGNALS_PER_JOB = 1000 };

/* The first four members identify a step. */
typedef struct msg_step {
  msg_oid id;
  int64_t sent_ms; /* The job's timestamp tells it apart from an earlier job with the same id. */
  const char *name;
  bool is_signal;              /* A signal has no token, and its value is `result`. */
  char token[MSG_OID_HEX + 1]; /* This is the claim that has recorded the step. */
  bool is_worker;              /* This means the same as in msg_settle, and is not stored. */
  int64_t recorded_ms;
  msg_value result;
} msg_step;

/** Make a copy that owns its name and result. After MSG_NOMEM, *out is empty. */
int msg_step_copy(msg_step *out, const msg_step *step, msg_err *err);
/** Free such a copy. */
void msg_step_clear(msg_step *step);
/** Check the name of a step, a sleep or a signal, as `kind` says. Errors: MSG_INVALID. */
int msg_step_check_name(const char *kind, const char *name, int max_bytes, msg_err *err);
/** Report that the job has this step already. Returns MSG_EXISTS. */
int msg_step_exists(void *unused, const msg_step *step, msg_err *err);
/** Report that the step or signal cannot be deleted, because its job is no dead letter.
 *  Returns MSG_MISUSE. */
int msg_step_refuse_removal(const msg_step *step, msg_err *err);

#endif
