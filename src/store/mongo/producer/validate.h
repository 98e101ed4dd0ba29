/* validate.h - refuses what MongoDB cannot take, before it joins a transaction or a batch. These
 * functions do no I/O. */
#ifndef MSG_MONGO_VALIDATE_H
#define MSG_MONGO_VALIDATE_H

#include "model/message.h"
#include "store/mongo/client/store.h"

int msg_mongo_validate(msg_session *base, const msg_message *m, msg_err *err);
int msg_mongo_validate_reason(msg_session *base, const char *reason, msg_err *err);
/** Returns MSG_UNSUPPORTED if the message has an option that needs transactions and the server has
 *  none. It passes while an offline node has not met the server yet. */
int msg_mongo_check_transactions(const msg_mongo_store *store, const msg_message *m, msg_err *err);

#endif
