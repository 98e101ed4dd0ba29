/* clock.h - estimates the server's time. */
#ifndef MSG_MONGO_CLIENT_CLOCK_H
#define MSG_MONGO_CLIENT_CLOCK_H

#include "store/mongo/client/store.h"

/** The server's time as this machine knows it: for index bounds and times of messages. */
int64_t msg_mongo_now_ms(const msg_mongo_store *store);

#endif
