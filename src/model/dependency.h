/* dependency.h - the rules by which a job waits for a set of other jobs.
 *
 * A set is a name within a queue. Its members are the stored jobs whose `part_of` is that name, in
 * any topic. A member is either dead or unfinished; one that is done or cancelled has left the set.
 * A job with `wait_for` waits from the moment it is stored or revived. The store looks at the set's
 * members, asks msg_dependency_decide, and carries out the answer.
 *
 * A cancelled member leaves no trace that a later decision could find. So the transaction that
 * removes a member which is not done also buries the jobs that wait for its set at that moment,
 * unless they run on failure. */
#ifndef MSG_MODEL_DEPENDENCY_H
#define MSG_MODEL_DEPENDENCY_H

#include "model/message.h"

/* One row of msg_sets. The name is borrowed. */
typedef struct msg_set {
  const char *name;
  int64_t unfinished, dead; /* These count its members. */
  int64_t waiting;          /* This counts the jobs that still wait for it. */
  int64_t holds;            /* This counts the outbox batches that have more members. */
} msg_set;

enum msg_decision { MSG_DECISION_WAIT, MSG_DECISION_RELEASE, MSG_DECISION_FAIL };

/** Decide what becomes of a waiting job. A hold counts as an unfinished member. */
enum msg_decision msg_dependency_decide(bool has_unfinished, bool has_dead, bool runs_on_failure);

/** Return the reason for a waiting job that fails because `member` is dead or removed. The caller
 *  frees it. The result is NULL when memory is out. */
char *msg_dependency_reason(const char *set, const msg_oid *member, bool is_removed);

/** Refuse a message whose part_of, wait_for or on_failure does not fit its other fields. Call it
 *  after the lifetime is set. Errors: MSG_INVALID. */
int msg_dependency_check(const msg_message *m, bool has_on_failure, msg_err *err);
/** Report that a member of `set` cannot have a lifetime, and return MSG_INVALID. */
int msg_dependency_refuse_lifetime(const char *set, msg_err *err);

static inline bool msg_message_uses_sets(const msg_message *m) {
  return m->part_of || m->wait_for;
}

#endif
