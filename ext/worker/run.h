/* run.h - the options `run` and `on_error`, which a worker executes outside a transaction. */
#ifndef MSG_EXT_WORKER_RUN_H
#define MSG_EXT_WORKER_RUN_H

#include "ext/worker/job.h"

/** Execute `run` for the jobs from `first` on, up to one that needs a transaction at once, and set
 *  *end past that one. This lowers *n to the first job that may not start. */
int msg_worker_run_until_commit(msg_worker *w, msg_job *jobs, size_t first, size_t *end, size_t *n,
                                msg_err *err);
/** Execute `on_error` for the failed jobs. `rc` is the batch's result so far, and an error there
 *  stays the result. */
int msg_worker_report_failures(const msg_worker *w, const msg_job *jobs, size_t n, int rc,
                               msg_err *err);

#endif
