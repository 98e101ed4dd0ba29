/* renewing.h - ties the renewal of claims (engine/worker/renewal.h) to the host's transaction. */
#ifndef MSG_EXT_TRANSACTION_RENEWING_H
#define MSG_EXT_TRANSACTION_RENEWING_H

#include "engine/worker/progress.h"
#include "ext/transaction/calls.h"

/** Renew the claims among `jobs`, which the connection has just made. A rollback ends that.
 *  Those after the first `claim->slots` count as claimed ahead, unless that is 0. */
int msg_renewing_claimed(msg_connection *c, msg_opened *o, const msg_list *jobs,
                         const msg_claim_options *claim, bool release_on_hang, msg_err *err);
/** Renew the items that an extension by `lease_ms` has just done. */
int msg_renewing_extended(msg_connection *c, msg_opened *o, const msg_settle_item *items, size_t n,
                          int64_t lease_ms, msg_err *err);
/** Do what msg_node_settle does. A renewed claim counts as a worker's, and its renewal ends when
 *  the settlement commits. */
int msg_renewing_settle(msg_connection *c, msg_opened *o, msg_call *call, const msg_settle *how,
                        msg_settle_item *items, size_t n, msg_err *err);
/** Renew what is due on the host's connection, if the thread cannot and no wait is needed.
 *  This fails only if SQLite has rolled the host's transaction back. */
int msg_renewing_catch_up(msg_connection *c, msg_opened *o, msg_err *err);
/** Do what msg_progress_set does, with this connection as the reporter if it has the claim's file
 *  open. *held gets the result. */
int msg_renewing_report(msg_connection *c, const msg_claim_key *key, char *json, bool *held,
                        msg_err *err);
/** Write the claim's progress without waiting, if the thread cannot. This uses the host's
 *  connection, or the second connection while the host is in a transaction. */
void msg_renewing_write_progress(msg_connection *c, const msg_claim_key *key);

#endif
