/* history.h - implements store/history.h on the table that lifecycle/runs.c writes. */
#ifndef MSG_LOCAL_HISTORY_H
#define MSG_LOCAL_HISTORY_H

#include "store/session.h"

int msg_local_history_find(msg_session *base, const msg_run_filter *filter, msg_runs **out,
                           msg_err *err);
int msg_local_history_remove(msg_session *base, const msg_oid *id, const char *key, msg_err *err);

#endif
