/* steps.h - the collection of a queue's steps, and the sweep that removes those of finished jobs.
 * See store/steps.h. docs/internals/storage.md describes the documents. */
#ifndef MSG_MONGO_LIFECYCLE_STEPS_H
#define MSG_MONGO_LIFECYCLE_STEPS_H

#include "store/mongo/client/work.h"

int msg_mongo_steps_list(msg_session *base, const msg_step_filter *filter, msg_step_fn fn,
                         void *arg, msg_err *err);
int msg_mongo_steps_remove(msg_session *base, const msg_step *steps, size_t n, msg_err *err);
/** Store those of the unit's steps that do not exist yet. The work's argument is a msg_unit. */
int msg_mongo_steps_add(msg_mongo_session *s, msg_mongo_use *u, void *unit, msg_err *err);
/** Remove those of the unit's steps that its own claims have recorded. */
int msg_mongo_steps_undo(msg_mongo_session *s, msg_mongo_use *u, void *unit, msg_err *err);
/** Make sure that the collection exists. A transaction that spans shards cannot create it. */
int msg_mongo_steps_create(msg_mongo_session *s, msg_mongo_use *u, void *unused, msg_err *err);

/* The position of the sweep. A zeroed one is due, and starts at the first step. */
typedef struct msg_mongo_step_sweep {
  int64_t due_ms; /* This time is monotonic. */
  char last_id[MSG_STEP_NAME_MAX + 64];
} msg_mongo_step_sweep;

/** If it is due, examine the next page of steps and remove those whose job has gone. This makes no
 *  call unless the process has written or read a step of the queue. */
void msg_mongo_steps_sweep(msg_mongo_session *s, msg_mongo_step_sweep *sweep);
/** Returns stages that drop the jobs which have a step of this name, or whose time is unreadable.
 *  The caller destroys them. */
bson_t *msg_mongo_steps_exclude(const msg_mongo_session *s, const char *name);

#endif
