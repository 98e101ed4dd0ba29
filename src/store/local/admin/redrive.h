/* redrive.h - the step of a redrive that UPDATE shares. admin.c implements it. */
#ifndef MSG_LOCAL_REDRIVE_H
#define MSG_LOCAL_REDRIVE_H

#include "store/local/db/session.h"

/** Redrives one dead letter. It runs inside a msg_local_write with `many`. */
int msg_local_redrive_one(msg_local_session *s, int64_t seq, int64_t now_ms, msg_err *err);

#endif
