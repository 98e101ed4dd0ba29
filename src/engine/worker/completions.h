/* completions.h - the completions of this process, and whether they have committed.
 *
 * A completion is an acknowledgement in a transaction that the job's own code ends, so its worker
 * has to find out what became of it. The store cannot tell: without a history the job is just gone,
 * and the acknowledgement may still be in the outbox. Any thread may call these functions. */
#ifndef MSG_ENGINE_WORKER_COMPLETIONS_H
#define MSG_ENGINE_WORKER_COMPLETIONS_H

#include "engine/worker/renewal.h"

enum msg_completion { MSG_COMPLETION_NONE, MSG_COMPLETION_PENDING, MSG_COMPLETION_COMMITTED };

/** Remember a pending completion. If the table is full, it forgets the oldest one. */
void msg_completion_begin(const msg_claim_key *key);
/** Change the state of a completion that the table has. MSG_COMPLETION_NONE forgets it. */
void msg_completion_end(const msg_claim_key *key, enum msg_completion state);
enum msg_completion msg_completion_state(const msg_claim_key *key);

#endif
