/* lease_acked.h - what readers have to know of leases (lease.h): which are done. Private to
 * store/mongo. */
#ifndef MSG_MONGO_LEASE_ACKED_H
#define MSG_MONGO_LEASE_ACKED_H

#include "store/mongo/client/pool.h"

/* Which leases are done, as one look knows it. Of zeroes. */
typedef struct msg_mongo_acked {
  char first[MSG_OID_HEX + 1]; /* the token that was asked for alone; "" none yet */
  bool known;                  /* of all leases */
  msg_texts tokens;            /* in order */
} msg_mongo_acked;

/** Is the message settled by its lease? Asks twice at most, whatever the number of messages. */
int msg_mongo_is_acked(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_acked *acked,
                       const bson_t *doc, bool *out, msg_err *err);
void msg_mongo_acked_clear(msg_mongo_acked *acked);

#endif
