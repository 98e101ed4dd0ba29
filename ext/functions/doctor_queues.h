/* doctor_queues.h - the doctor's findings about jobs that are in, or come from, another queue. */
#ifndef MSG_EXT_FUNCTIONS_DOCTOR_QUEUES_H
#define MSG_EXT_FUNCTIONS_DOCTOR_QUEUES_H

#include "ext/functions/doctor.h"

/** If the node's queue is unused, reports the other queues of its store that have jobs. */
int msg_doctor_unused_queue(const msg_opened *o, msg_session *session, msg_doctor_fn fn, void *arg,
                            msg_err *err);

/** Reports jobs that a script has copied to this queue, but has not made due again. */
int msg_doctor_unfinished_move(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err);

/** For a node on MongoDB, reports the jobs and schedules of the local queues in the main file. */
int msg_doctor_left_in_file(msg_connection *c, msg_doctor_fn fn, void *arg, msg_err *err);

#endif
