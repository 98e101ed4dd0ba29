/* progress.h - keeps the progress of renewed claims in memory, and writes it once a second.
 *
 * A write to a local file fails the next write of every transaction that has only read so far.
 * Progress is therefore written only while the claiming connection, and the one that has reported
 * it, have no transaction. */
#ifndef MSG_ENGINE_WORKER_PROGRESS_H
#define MSG_ENGINE_WORKER_PROGRESS_H

#include "engine/worker/renewal.h"

/** Tell whether the process renews this claim on the node's queue. An empty token stands for
 *  any claim of the job. */
bool msg_progress_belongs_to(const msg_claim_key *key, const msg_node *node);
/** Take over `json` as the claim's progress. `reporter` may be NULL. Returns false if the process
 *  does not renew the claim, or no longer holds it. */
bool msg_progress_set(const msg_claim_key *key, char *json, msg_renewal *reporter);
/** Tell whether a write is due that the thread probably cannot make. */
bool msg_progress_is_blocked(const msg_claim_key *key);
/** Write the claim's progress if that is due and allowed. What fails is tried again later, as is
 *  everything if `session` is NULL. `caller` is NULL in the thread. Otherwise it is the handle of
 *  the calling connection, which has no transaction on the file. */
void msg_progress_write(msg_node *node, msg_session *session, const msg_claim_key *key,
                        const msg_renewal *caller);
/** Say that the handle's connection waits in a claim without a transaction, or has stopped doing
 *  so. Its guard cannot be entered meanwhile. NULL is allowed. */
void msg_progress_set_waiting(msg_renewal *renewal, bool waiting);

#endif
