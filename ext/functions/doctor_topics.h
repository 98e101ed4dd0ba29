/* doctor_topics.h - the doctor's findings about single topics. */
#ifndef MSG_EXT_DOCTOR_TOPICS_H
#define MSG_EXT_DOCTOR_TOPICS_H

#include "ext/functions/doctor.h"

/** Report topics that are full, paused or claimed in vain, backlogs, and jobs that have been
 *  claimed for more than an hour. Errors: those of the store, and what fn returns. */
int msg_doctor_topics(msg_node *node, msg_session *session, msg_doctor_fn fn, void *arg,
                      msg_err *err);

#endif
