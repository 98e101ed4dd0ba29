/* job.h - the state of one message of a worker's batch. It is private to this folder. */
#ifndef MSG_EXT_WORKER_JOB_H
#define MSG_EXT_WORKER_JOB_H

#include "ext/worker/worker.h"

/* One message of the batch. A broadcast request has no claim, and is never settled. */
typedef struct msg_job {
  const msg_message *m;
  bool is_ahead; /* It waits for other jobs of its claim, and can be given back. */
  bool has_started;
  bool is_withdrawn;   /* A change of the queue keeps it from starting, so it is given back. */
  bool is_settled;     /* The option `run` or the renewal thread has committed its settlement. */
  bool is_finished;    /* Only its acknowledgement is left, which the renewal thread may make. */
  char *error;         /* Once this is set, the handler does not run for the message again. */
  bool stopped_worker; /* Its handler or its commit met an error that stops the worker. */
  bool handled;        /* Its handler has run and left nothing that a rollback would undo. */
  bool is_lost;        /* Its claim has ended for good, so nothing is left to settle. */
  bool may_be_settled; /* A later job's handler has settled it in the open transaction. */
  bool is_deferred;    /* The transaction makes the settlement that `run` could not make. */
  msg_running_job run;
  msg_value run_value; /* This is the value of the option `run`. */
  msg_value result;
} msg_job;

/** One job can cause these errors, by a huge value for example, but so can the machine. */
bool msg_worker_is_resource_error(int rc);
/** These errors may fail every other job too, so they must not use up attempts. */
bool msg_worker_must_stop(int rc);
int64_t msg_worker_store_now_ms(const msg_worker *w);

/** Keep the handler from running again, and keep `text` as the reason. Errors: MSG_NOMEM. */
int msg_job_fail(const msg_worker *w, msg_job *j, const char *text, msg_err *err);
int msg_job_fail_if_expired(const msg_worker *w, msg_job *j, msg_err *err);
bool msg_job_succeeded(const msg_job *j);
/** Let the job learn of the settlements that its own handler makes. */
void msg_job_note_running(const msg_worker *w, msg_job *j);
/** Start the job and its claim's timer, with which the renewal retries a job that hangs. Returns
 *  false if the job has waited too long or was withdrawn, and is left to other workers. */
bool msg_job_start(msg_worker *w, msg_job *j);
/** If only the acknowledgement is left, it can wait for the next jobs. Should one of those be slow,
 *  the renewal thread makes it. */
void msg_job_finish(const msg_worker *w, msg_job *j, const msg_value *result);

#endif
