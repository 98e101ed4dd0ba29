/* doctor_schedules.h - the doctor's findings about schedules that do not run. */
#ifndef MSG_EXT_FUNCTIONS_DOCTOR_SCHEDULES_H
#define MSG_EXT_FUNCTIONS_DOCTOR_SCHEDULES_H

#include "ext/functions/doctor.h"
#include "store/session.h"

/** Report the schedules that this process cannot run, and those whose tick is overdue. */
int msg_doctor_schedules(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err);

#endif
