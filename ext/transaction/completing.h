/* completing.h - ties a completion (engine/worker/completions.h) to the host's transaction. */
#ifndef MSG_EXT_TRANSACTION_COMPLETING_H
#define MSG_EXT_TRANSACTION_COMPLETING_H

#include "ext/transaction/calls.h"

/** Prepare a call, acknowledge one claim as msg_renewing_settle does, and follow the end of the
 *  transaction. Errors: MSG_MISUSE outside a transaction, for another queue and for a second
 *  completion; MSG_LOCKED after the claim's timeout; and those of a settlement. */
int msg_completing_settle(msg_connection *c, msg_opened *o, const msg_settle *how,
                          msg_settle_item *item, msg_err *err);

#endif
