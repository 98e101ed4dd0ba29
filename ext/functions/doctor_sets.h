/* doctor_sets.h - the doctor's search for jobs that wait for each other. */
#ifndef MSG_EXT_DOCTOR_SETS_H
#define MSG_EXT_DOCTOR_SETS_H

#include "ext/functions/doctor.h"

/** Report the first cycles among the blocked jobs, also those that run through a FIFO group.
 *  Errors: those of the store, and what fn returns. */
int msg_doctor_sets(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err);

#endif
