/* pool_bounded.h - applies the reply deadline (timeout.h) to a client's sockets. */
#ifndef MSG_MONGO_POOL_BOUNDED_H
#define MSG_MONGO_POOL_BOUNDED_H

#include <stdint.h>

#include "store/mongo/format/driver.h"

/** Before a client's first use, and each time that it is taken: its connections can be bounded. */
void msg_mongo_boundable_client(mongoc_client_t *client);
/** No answer is waited for after until_ms, monotonic: to be called again before each command.
 *  Unless `silence_ms` is 0, each answer moves that time, which then also limits a new connection.
 *  Thread: that of the calls. */
void msg_mongo_bound_client(mongoc_client_t *client, int64_t until_ms, int64_t silence_ms);
/** Returns whether the last read or write of this thread has failed. With libmongoc 2, this knows
 *  only whether the deadline has passed. */
bool msg_mongo_socket_has_failed(void);
/** Before it is given back. */
void msg_mongo_unbound_client(mongoc_client_t *client);

#endif
