/* settle_split.h - items of a settle, taken apart by where their messages are. Private to
 * store/mongo. */
#ifndef MSG_MONGO_SETTLE_SPLIT_H
#define MSG_MONGO_SETTLE_SPLIT_H

#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/pool.h"

/* The items whose messages are in one collection, in the order of their settlements. */
typedef struct msg_mongo_piece {
  msg_mongo_place *place;
  msg_settle_item *items; /* These are copies, whose tokens are borrowed. */
  struct msg_mongo_origin {
    const struct msg_unit_settle *settle;
    msg_settle_item *item;
  } * from; /* This says where each item was copied from. */
  size_t n;
} msg_mongo_piece;

typedef struct msg_mongo_split {
  msg_mongo_piece *at;
  size_t n;
  size_t *found; /* This counts the copies of each settlement's items. */
} msg_mongo_split;

/** Leaves out the items whose messages are nowhere. The caller clears *out, also after an error. */
int msg_mongo_split_unit(const msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                         msg_mongo_split *out, msg_err *err);
void msg_mongo_split_clear(msg_mongo_split *l);

#endif
