/* handoff.h - giving buffered messages to consumers in this process.
 *
 * A consumer reads msg_handoff_epoch, queries the store, and comes here only if it found nothing.
 * MSG_LOCKED means that the store may have older messages by now, so it must query again. */
#ifndef MSG_ENGINE_DISPATCH_HANDOFF_H
#define MSG_ENGINE_DISPATCH_HANDOFF_H

#include "engine/node/node_int.h"

unsigned msg_handoff_epoch(void);
/** Lease buffered jobs and append them. Finding none is MSG_OK. */
int msg_handoff_claim(msg_use *u, const msg_call *call, const msg_claim *query, unsigned epoch,
                      msg_list *out, msg_err *err);
/** Append buffered broadcasts and mark them as seen. A NULL pattern means all subscriptions. */
int msg_handoff_await(msg_use *u, const msg_call *call, const msg_pattern *pattern, size_t max,
                      unsigned epoch, msg_list *out, msg_err *err);
/** If the message is buffered, return what `fn` returns. It runs under the buffer's mutex. */
int msg_handoff_find(const msg_node *node, const msg_oid *id,
                     int (*fn)(void *arg, const msg_message *m), void *arg);
/** If the message is buffered, make it visible to the call's session. */
int msg_handoff_store(const msg_node *node, const msg_call *call, const msg_oid *id, msg_err *err);
/** Unless `elided` is NULL, acknowledge the items in memory and set it, if that is possible for all
 *  of them. Otherwise store those that are buffered, and the caller's own sends. */
int msg_handoff_settle(msg_use *u, const msg_call *call, msg_settle_item *items, size_t n,
                       bool *elided, msg_err *err);

#endif
