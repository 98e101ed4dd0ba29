/* plain_order.h - MongoDB's order of values, whatever their types. Private to store/mongo. */
#ifndef MSG_MONGO_PLAIN_ORDER_H
#define MSG_MONGO_PLAIN_ORDER_H

#include "store/mongo/format/driver.h"

/** As strcmp. NULL is a missing value, which is less than null. */
int msg_mongo_order(const bson_iter_t *a, const bson_iter_t *b);
/** Types of one rank are compared by value, others by rank. */
int msg_mongo_rank(const bson_iter_t *it);

#endif
