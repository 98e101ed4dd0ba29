/* plain_swap.h - changes that a server which computes nothing (store->plain) cannot make by itself:
 * what they need is read, the change is computed here, and written where nobody changed any of that
 * meanwhile; else all of it again. Each document so changes at once and by the server's time.
 * Private to store/mongo. */
#ifndef MSG_MONGO_PLAIN_SWAP_H
#define MSG_MONGO_PLAIN_SWAP_H

#include "store/mongo/client/pool.h"

/** As msg_mongo_statement_run of all matching documents, for a server like PoppyDB. What still
 *  matches after its change may be changed again: a second run has to be harmless. */
bool msg_mongo_swap(msg_mongo_use *u, const char *collection, const bson_t *filter,
                    const bson_t *change, bson_t *reply, bson_error_t *error);

#endif
