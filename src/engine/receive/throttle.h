/* throttle.h - applies paused, max_claimed and rate_per_s to claims.
 *
 * Claims are counted from their leases, so a killed worker leaks nothing. A record of kind
 * "throttle" holds a topic's token bucket. On a store without transaction.atomically it also holds
 * a short lock, which keeps two workers from filling the same free places.
 *
 * In a claim by pattern, the limits only decide which topics may give a job. Priority decides among
 * those, and topics of equal priority take turns in a random order. */
#ifndef MSG_ENGINE_FLOW_THROTTLE_H
#define MSG_ENGINE_FLOW_THROTTLE_H

#include "engine/node/node_int.h"

/** Whether a policy may restrict a claim of this pattern. */
bool msg_throttle_applies(const msg_policies *policies, const msg_pattern *pattern);

/** Claim what the policies allow now, and append it to *out. *retry_ms is the monotonic time at
 *  which a limit may lift without any event from the store, or MSG_NEVER. */
int msg_throttle_claim(msg_use *u, const msg_call *call, const msg_policies *policies,
                       const msg_claim *query, msg_list *out, int64_t *retry_ms, msg_err *err);

#endif
