/* doctor_subscriptions.h - the doctor's findings about subscriptions that cannot work. */
#ifndef MSG_EXT_FUNCTIONS_DOCTOR_SUBSCRIPTIONS_H
#define MSG_EXT_FUNCTIONS_DOCTOR_SUBSCRIPTIONS_H

#include "ext/functions/doctor.h"
#include "store/session.h"

/** Reports each pattern that has a wildcard of another system, and each subscription that has
 *  neither a live worker nor a claimed job. */
int msg_doctor_subscriptions(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err);

#endif
