/* run.h - a run is one attempt of a job that has ended, or the job's cancellation. */
#ifndef MSG_MODEL_RUN_H
#define MSG_MODEL_RUN_H

#include "base/oid.h"
#include "model/value.h"

/* These numbers are stored. */
enum msg_outcome {
  MSG_OUTCOME_NONE = 0, /* The ending leaves no run. */
  MSG_OUTCOME_DONE = 1,
  MSG_OUTCOME_FAILED = 2,
  MSG_OUTCOME_LOST = 3,
  MSG_OUTCOME_DEAD = 4,
  MSG_OUTCOME_CANCELLED = 5
};

/* The errors of the runs that no worker ends. A DELETE has no error, and the error of a dead run is
 * the dead letter's reason. */
#define MSG_RUN_LEASE_ENDED "the lease ended"
#define MSG_RUN_WORKER_DIED "the worker's process ended"
#define MSG_RUN_FREED       "an operator freed the lock"
#define MSG_RUN_PURGED      "purged"
#define MSG_RUN_DROPPED     "dropped"
#define MSG_RUN_REPLACED    "replaced"
#define MSG_RUN_EXPIRED     "expired"
/* This is followed by the id of the job that has the key. */
#define MSG_RUN_DUPLICATE "duplicate of "
/* A worker has reported a failure without a text. */
#define MSG_RUN_UNKNOWN "unknown error"
/* The reason of a dead letter whose last attempt was lost is this, followed by the cause. */
#define MSG_RUN_LAST_LOST "max_attempts: "
/* The reason of a dead letter that has expired is this, followed by its last error. Without one,
 * the cause of a lost attempt follows, or one of the next two texts. */
#define MSG_RUN_EXPIRED_WITH MSG_RUN_EXPIRED ": "
#define MSG_RUN_POSTPONED    "the job would have been due after its lifetime"
#define MSG_RUN_NO_SIGNAL    "the signal did not arrive"

/* A value, result, error or detail is cut to the maximum, or to less if the store needs that. */
enum { MSG_RUN_FIELD_MAX = 1 << 20, MSG_RUN_FIELD_MIN = 64 };

/* These are in the column order of msg_runs. A set of them has one bit for each. */
enum msg_run_member {
  MSG_RUN_ID,
  MSG_RUN_TOPIC,
  MSG_RUN_VALUE,
  MSG_RUN_ATTEMPT,
  MSG_RUN_NODE,
  MSG_RUN_SENT_AT,
  MSG_RUN_STARTED_AT,
  MSG_RUN_FINISHED_AT,
  MSG_RUN_OUTCOME,
  MSG_RUN_RESULT,
  MSG_RUN_ERROR,
  MSG_RUN_DETAIL,
  MSG_RUN_KEY
};
#define MSG_RUN_BIT(name) (1U << MSG_RUN_##name)
#define MSG_RUN_PAYLOAD                                                                            \
  (MSG_RUN_BIT(VALUE) | MSG_RUN_BIT(RESULT) | MSG_RUN_BIT(ERROR) | MSG_RUN_BIT(DETAIL))

/* A run borrows its texts. */
typedef struct msg_run {
  msg_oid id;      /* The job's id. */
  const char *key; /* The store chooses it, to tell apart the runs of one id. */
  const char *topic;
  const char *node; /* The owner of the claim, or NULL if the job ended without one. */
  int32_t attempt;
  enum msg_outcome outcome;
  int64_t sent_ms;
  int64_t started_ms; /* 0 if the job ended without a claim. */
  int64_t finished_ms;
  msg_value value, result;
  const char *error, *detail; /* Either may be NULL. */
} msg_run;

/** Returns the name of a member's column, or NULL for any other number and for the key. */
const char *msg_run_member_name(int member);
/** Return "done", "failed" and so on, or NULL for a number that is no outcome. */
const char *msg_outcome_name(enum msg_outcome outcome);
/** Return MSG_OUTCOME_NONE for any other text. */
enum msg_outcome msg_outcome_parse(const char *name);

/** Return the reason of a dead letter that has expired, or NULL when memory is out. `cause` stands
 *  in for a `last_error` that is NULL. The caller frees the text. */
char *msg_run_expiry_reason(const char *last_error, const char *cause);

/** If *v is a text or blob of more than `max` (at least MSG_RUN_FIELD_MIN) bytes, replace it by
 *  an owned one of at most `max` that ends with "[truncated from N bytes]". Call msg_value_clear
 *  afterwards. Cut JSON becomes plain text. Errors: MSG_NOMEM, which leaves *v as it was. */
int msg_run_truncate(msg_value *v, size_t max, msg_err *err);
/** Do the same, but keep both ends, with a line "[cut]" between them. A traceback names its
 *  exception at the end in Python, and at the start in JavaScript. */
int msg_run_truncate_middle(msg_value *v, size_t max, msg_err *err);
/** Report whether a value ends with the mark of msg_run_truncate. */
bool msg_run_is_truncated(const msg_value *v);

#endif
