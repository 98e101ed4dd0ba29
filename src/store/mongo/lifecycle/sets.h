/* sets.h - releases or kills the jobs that wait for a set (model/dependency.h).
 *
 * A decision comes after the write that may have finished a set has committed. That write stands
 * whatever happens here, and the sweep repeats the decision, so those functions report no error.
 * They do no I/O in a queue that is not known to use sets.
 *
 * A burial belongs to the transaction that removes members instead. After a crash, the sweep would
 * find an empty set and release the jobs. */
#ifndef MSG_MONGO_LIFECYCLE_SETS_H
#define MSG_MONGO_LIFECYCLE_SETS_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/work.h"
#include "store/mongo/format/query.h"

/** Adds the sets that an ending or a revival of the matching messages concerns. */
void msg_mongo_sets_find(msg_mongo_session *at, msg_mongo_use *u, const bson_t *filter,
                         msg_texts *sets);
/** Decides about the sets, and about those to which a death spreads. It clears the list. */
void msg_mongo_sets_decide(msg_mongo_session *s, msg_mongo_use *u, msg_texts *sets);
/** Guards the sets that the sends name, and decides about those for which they wait. */
void msg_mongo_sets_after_put(msg_mongo_session *s, msg_mongo_use *u, const msg_put *items,
                              size_t n);
/** Decides about some sets that have waiting jobs, if the last such turn was long enough ago.
 *  Returns whether it has released or killed a job. */
bool msg_mongo_sets_sweep(msg_mongo_session *s, msg_mongo_use *u);

/* The waiting jobs that one transaction has released or buried. */
typedef struct msg_mongo_moves {
  msg_mongo_places places;
  msg_mongo_ids ids;
  msg_texts failed_sets; /* These sets have a new dead member. */
  msg_tally dead_letters;
} msg_mongo_moves;

/* The sets from which one transaction removes members. Start with zeroes. */
typedef struct msg_mongo_burial {
  msg_texts sets;
  msg_mongo_ids members; /* This has one removed member of each set. */
  msg_mongo_ids spared;  /* The transaction removes or revives these jobs itself. */
  msg_mongo_moves moves;
} msg_mongo_burial;

/** Notes the removal of a member that is not done. Errors: MSG_NOMEM. */
int msg_mongo_burial_add(msg_mongo_burial *b, const msg_message *member, msg_err *err);
/** Buries the jobs that wait for the noted sets, as a part of a work. */
int msg_mongo_burial_write(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_burial *b,
                           msg_err *err);
/** Lets the deaths spread if the work has committed, and clears `b`. */
void msg_mongo_burial_finish(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_burial *b,
                             bool has_committed);

/** Calls `row` with each hold of the queue (store/hold.h). */
int msg_mongo_holds_each(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_row_fn row, void *arg,
                         msg_err *err);
/** Adds the ids that Java nodes have locked in a collection. */
int msg_mongo_locked_ids(msg_mongo_session *s, msg_mongo_use *u,
                         const struct msg_mongo_place *place, msg_mongo_ids *out, msg_err *err);

#endif
