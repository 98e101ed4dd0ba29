/* validate.h - refuses what MongoDB cannot take, before it joins a transaction or a batch. These
 * functions do no I/O. */
#ifndef MSG_MONGO_VALIDATE_H
#define MSG_MONGO_VALIDATE_H

#include "model/message.h"
#include "store/session.h"

int msg_mongo_validate(msg_session *base, const msg_message *m, msg_err *err);
int msg_mongo_validate_reason(msg_session *base, const char *reason, msg_err *err);

#endif
