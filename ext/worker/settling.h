/* settling.h - settles the jobs of a worker's batch. It is private to this folder. */
#ifndef MSG_EXT_WORKER_SETTLING_H
#define MSG_EXT_WORKER_SETTLING_H

#include "ext/worker/job.h"

/** From now on, only the worker settles these jobs. */
void msg_jobs_take_over(const msg_worker *w, msg_job *jobs, size_t n);
/** Acknowledge or extend the open jobs. Those whose claim is gone fail, and give MSG_LOCKED. */
int msg_jobs_settle_open(const msg_worker *w, enum msg_settle_verb verb, msg_job *jobs, size_t n,
                         msg_err *err);
int msg_jobs_retry_failed(const msg_worker *w, const msg_job *jobs, size_t n, msg_err *err);
/** A refused COMMIT does not name the claims that have ended. This finds them by extending all the
 *  claims, while the write lock is free, and returns whether there are any. */
bool msg_jobs_fail_lost(const msg_worker *w, msg_job *jobs, size_t n);
/** After an error, this keeps the finished jobs from running again. Its own session works although
 *  the host's connection is interrupted. */
void msg_jobs_acknowledge_finished(msg_worker *w, msg_job *jobs, size_t n);

/* The jobs from `first` to `running` are those of the open transaction. The claim ends at `end`. */
typedef struct msg_open_batch {
  const msg_worker *worker;
  msg_job *first, *running, *end;
  msg_err failure; /* If this is set, the transaction has to be rolled back. */
} msg_open_batch;

/** This is the `unshare` of a msg_running_job, whose argument is a msg_open_batch. If the scope has
 *  another job of the batch, it settles the earlier jobs in the open transaction, and withdraws the
 *  later ones. */
int msg_open_batch_unshare(void *arg, msg_job_scope scope, msg_err *err);

#endif
