/* retry.h - failed jobs: their backoff, and the limit on their attempts.
 *
 * A job's limit is its own max_attempts, else that of its topic's policy, else the setting of the
 * node that claims it. The stores apply the first and the last, and know nothing of policies. */
#ifndef MSG_ENGINE_WORKER_RETRY_H
#define MSG_ENGINE_WORKER_RETRY_H

#include "engine/node/node_int.h"

enum { MSG_BACKOFF_DEFAULT_MS = 1000, MSG_BACKOFF_MAX_DEFAULT_MS = 3600000 };

/** The delay after `attempts` failed deliveries: half to all of the capped exponential backoff. */
int64_t msg_retry_delay(const msg_topic_policy *policy, int32_t attempts, uint64_t random);

/** Release the items, each with the limit and the backoff of its topic. */
int msg_retry_release(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                      size_t n, msg_err *err);

/** Call the store's claim under the limits of the policies. With `u->slots`, it takes only the jobs
 *  that may share a claim with those in `out` (store/claim_batch.h). */
int msg_retry_claim(msg_use *u, const msg_policies *set, msg_session *session,
                    const msg_claim *query, msg_list *out, msg_err *err);

#endif
