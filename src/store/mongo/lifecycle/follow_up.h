/* follow_up.h - the step after a write that has ended, removed, revived or added jobs. Other jobs
 * may wait for those, behind them in a group or by wait_for.
 *
 * The write has committed, and stands whatever happens here. If this step fails or its process
 * dies, the sweep repeats it. */
#ifndef MSG_MONGO_FOLLOW_UP_H
#define MSG_MONGO_FOLLOW_UP_H

#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/sets.h"

/* This describes a write to one collection. */
typedef struct msg_mongo_affected {
  /* The groups and sets of these jobs are read now, if the queue is known to have any. */
  const msg_oid *ids;
  size_t n;
  /* The caller adds those that it knows. It must find them before a write that removes the jobs. */
  msg_mongo_groups groups;
  msg_texts sets;
  msg_mongo_ids dying; /* These may have become dead letters that must move (dead_letters.h). */
  bool knows_groups;   /* `groups` already has those of `ids`. */
  bool revives;        /* Older jobs have returned to the groups, and go before their heads. */
} msg_mongo_affected;

/** Gives each group a head, releases or kills the jobs that wait for the sets, moves the
 *  dead letters, and clears the lists. Only an error about the groups is returned. */
int msg_mongo_follow_up(msg_mongo_session *at, msg_mongo_use *u, msg_mongo_affected *affected,
                        msg_err *err);

#endif
