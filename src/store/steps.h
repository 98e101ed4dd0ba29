/* steps.h - the session operations for the steps and signals of jobs.
 *
 * An adapter keeps a step for as long as its job is stored, and removes it with the job or some
 * time later. The engine checks the claim, and hides the steps of jobs that have gone. */
#ifndef MSG_STORE_STEPS_H
#define MSG_STORE_STEPS_H

#include "base/err.h"
#include "model/step.h"

typedef struct msg_session msg_session;

typedef struct msg_step_filter {
  const msg_oid *id; /* NULL selects the steps of all jobs, and the next two are then ignored. */
  const char *name;  /* NULL selects all steps of the job, and sent_ms is then ignored. */
  int64_t sent_ms;
  bool omits_results; /* The caller reads no result. */
  bool signals;       /* This selects the signals instead of the steps. */
} msg_step_filter;

/* Receives one borrowed step and must not call the store. An error ends the listing. */
typedef int (*msg_step_fn)(void *arg, const msg_step *step, msg_err *err);

struct msg_step_ops {
  /** List steps by an index. This creates nothing in the store. */
  int (*list)(msg_session *, const msg_step_filter *, msg_step_fn, void *arg, msg_err *);
  /** Store a new step in the host's transaction. Without MSG_CAP_HOST_TXN this is NULL, and
   *  transaction.apply stores those of a unit's steps that do not exist yet. */
  int (*put)(msg_session *, const msg_step *, msg_err *);
  /** Store a signal unless its job has one of that name, and end the job's wait for it. Without
   *  MSG_CAP_HOST_TXN this is NULL, and transaction.apply does so for the jobs that still exist.
   *  Errors: MSG_NOTFOUND if the job has gone. */
  int (*signal)(msg_session *, const msg_step *, msg_err *);
  /** Remove steps and signals of dead letters, all or none, so that a revival comes wholly before
   *  or after. One that does not exist is no error. This needs MSG_CAP_WHOLE.
   *  Errors: MSG_MISUSE if one of the jobs is not a dead letter. */
  int (*remove)(msg_session *, const msg_step *, size_t n, msg_err *);
};

#endif
