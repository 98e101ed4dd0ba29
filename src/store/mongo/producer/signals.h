/* signals.h - stores signals among the steps, and wakes their jobs in the same transaction. */
#ifndef MSG_MONGO_PRODUCER_SIGNALS_H
#define MSG_MONGO_PRODUCER_SIGNALS_H

#include "store/mongo/client/work.h"

/** Deliver the unit's signals, after its sends. A signal whose job the store lacks is dropped. */
int msg_mongo_signals_add(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          msg_err *err);

#endif
