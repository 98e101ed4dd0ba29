/* sharing.h - keeps a shared claim from changing what the calls of its own process do.
 *
 * A shared claim keeps jobs claimed that have finished, or have not had their turn. A cancellation,
 * an edit, a purge or a send with on_duplicate would treat those like running jobs. So before such
 * a call meets one of them, it acknowledges all the finished jobs of its queue, and releases those
 * that were claimed ahead. The store then shows what it would show with claims of one job. */
#ifndef MSG_ENGINE_WORKER_SHARING_H
#define MSG_ENGINE_WORKER_SHARING_H

#include "engine/worker/renewal.h"

bool msg_job_scope_admits(msg_job_scope scope, const msg_message *job);

/** Tell whether the table has such a job of the node's queue in the scope. */
bool msg_sharing_affects(const msg_node *node, const msg_call *call, msg_job_scope scope);
/** Settle all those jobs with `call`. The ones that were claimed ahead no longer start, even after
 *  a failure. *keys receives the *n claims that have been settled, for MSG_CLAIM_UNSHARED, and the
 *  caller frees it in any case. Errors: those of msg_node_settle. */
int msg_sharing_end(msg_node *node, msg_call *call, msg_claim_key **keys, size_t *n, msg_err *err);

#endif
