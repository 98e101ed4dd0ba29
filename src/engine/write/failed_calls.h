/* failed_calls.h - what a retry or a rejection does to a remote call (model/rpc.h).
 *
 * The caller is waiting, so the call is acknowledged and answered with the error instead of
 * becoming a dead letter. Every worker gets this rule by settling a call as it would any job. */
#ifndef MSG_ENGINE_WRITE_FAILED_CALLS_H
#define MSG_ENGINE_WRITE_FAILED_CALLS_H

#include "engine/node/node_int.h"

/** Fills the empty list with the calls among the items. Clear it also after a failure. */
int msg_failed_calls_find(msg_use *u, msg_call *call, msg_settle_item *items, size_t n,
                          msg_list *out, msg_err *err);
/** Acknowledges the item, which is the claim of `request`, and answers with how->reason. */
int msg_failed_call_end(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *item,
                        msg_message *request, msg_err *err);

#endif
