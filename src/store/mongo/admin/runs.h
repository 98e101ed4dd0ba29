/* runs.h - the operations of store/history.h. lifecycle/ending.h writes the runs. */
#ifndef MSG_MONGO_ADMIN_RUNS_H
#define MSG_MONGO_ADMIN_RUNS_H

#include "store/history.h"

int msg_mongo_runs_find(msg_session *base, const msg_run_filter *filter, msg_runs **out,
                        msg_err *err);
int msg_mongo_runs_remove(msg_session *base, const msg_oid *id, const char *key, msg_err *err);

#endif
