/* completing.h - ties a completion (engine/worker/completions.h) to the host's transaction. */
#ifndef MSG_EXT_TRANSACTION_COMPLETING_H
#define MSG_EXT_TRANSACTION_COMPLETING_H

#include "engine/worker/renewal.h"
#include "ext/transaction/calls.h"

/** Prepare a call that records a step of a job, answers it or completes it. If this process renews
 *  the job's claim, the connection does not become a participant. The key's token may be empty. */
int msg_completing_call(msg_connection *c, msg_opened *o, const msg_claim_key *key, msg_call *call,
                        msg_err *err);

/** Prepare a call, acknowledge one claim as msg_renewing_settle does, and follow the end of the
 *  transaction. Errors: MSG_MISUSE outside a transaction, for another queue and for a second
 *  completion; and those of a settlement. */
int msg_completing_settle(msg_connection *c, msg_opened *o, const msg_settle *how,
                          msg_settle_item *item, msg_err *err);

#endif
