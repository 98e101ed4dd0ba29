/* compensation_action.h - runs the actions of a compensation. Each of them is idempotent. */
#ifndef MSG_MONGO_LIFECYCLE_COMPENSATION_ACTION_H
#define MSG_MONGO_LIFECYCLE_COMPENSATION_ACTION_H

#include "store/mongo/lifecycle/compensation_queue.h"

/** Runs the actions in order until one fails. Only MSG_MONGO_CONFIRM_SENDS needs `unit`. */
int msg_mongo_actions_run(msg_mongo_session *s, const msg_mongo_action *actions, size_t n,
                          const msg_unit *unit, msg_err *err);

#endif
