/* stray_jobs.h - the doctor's finding about jobs that went into an ordinary table named msg_jobs.
 * Tools such as pandas create that table, because sqlite_schema does not list ours. */
#ifndef MSG_EXT_FUNCTIONS_STRAY_JOBS_H
#define MSG_EXT_FUNCTIONS_STRAY_JOBS_H

#include "ext/functions/doctor.h"

/** Reports main's ordinary msg_jobs, which must exist, if it has the columns topic and value. */
int msg_doctor_stray_jobs(msg_connection *c, msg_doctor_fn fn, void *arg, msg_err *err);

#endif
