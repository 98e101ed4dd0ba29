/* subscriptions.h - keeps a session's compiled subscriptions equal to those in the file. */
#ifndef MSG_LOCAL_DELIVERY_SUBSCRIPTIONS_H
#define MSG_LOCAL_DELIVERY_SUBSCRIPTIONS_H

#include "store/local/db/session.h"

/** Brings s->subscriptions.set up to date. The caller holds the write lock. */
int msg_local_subscriptions_refresh(msg_local_session *s, int64_t now_ms, msg_err *err);

#endif
