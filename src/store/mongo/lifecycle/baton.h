/* baton.h - processes that would write the same batch of messages go one after the other. Private
 * to store/mongo.
 *
 * Two writes of the same documents meet in a conflict at each of them, which costs MongoDB 8 far
 * more than the writes do. Two claims that meet so also split the batch, and both lose their lease.
 *
 *   <queue>_leases: {_id: {in: collection, what, topics}, holder, until}
 *
 * A baton only saves work. Every write stays guarded, so whoever waited in vain goes on without. */
#ifndef MSG_MONGO_BATON_H
#define MSG_MONGO_BATON_H

#include "store/mongo/client/pool.h"

typedef struct msg_mongo_baton {
  const msg_mongo_session *s; /* at the place that is written */
  const char *what, *topics;  /* the work: a verb and its pattern; borrowed */
  char holder[MSG_OID_HEX + 1];
  bool held;
} msg_mongo_baton;

/** Try to get it; s, what and topics are set. b->held says whether that succeeded.
 *  Blocks: with `waits`, up to a second while another has it. */
int msg_mongo_baton_take(msg_mongo_baton *b, msg_mongo_use *u, bool waits, msg_err *err);
/** Give it up, if it is held. One that is not given up, as after a failure, ends in 2 s. */
void msg_mongo_baton_give(msg_mongo_baton *b, msg_mongo_use *u);

/** Is a write of so many messages worth a baton? */
bool msg_mongo_baton_fits(const msg_mongo_session *s, size_t n);
/** A claim of many lost some of them to another: for a while the place is contested. */
void msg_mongo_note_contested(const msg_mongo_session *s);
bool msg_mongo_is_contested(const msg_mongo_session *s);

#endif
