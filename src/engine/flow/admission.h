/* admission.h - admits or refuses sends by high_water, low_water, on_full and fair.
 *
 * A store with transaction.atomically measures and sends under one lock, so its limit is exact.
 * Any other store has to count, so a node reuses each count for a tenth of high_water sends. The
 * work per send is then constant, and that tenth is the node's possible overshoot. */
#ifndef MSG_ENGINE_FLOW_ADMISSION_H
#define MSG_ENGINE_FLOW_ADMISSION_H

#include "engine/node/policies.h"

/* One attempt to send a batch. The caller sets the first four members and zeroes the rest. */
typedef struct msg_admission {
  msg_node *node;
  const msg_call *call;
  const msg_put *puts;
  size_t n;
  msg_policies *policies;
  bool limited;           /* A limit applies, so the store has to be measured. */
  msg_texts filled;       /* The topics that need msg_admission_enforce once the batch is stored. */
  const char *full_topic; /* The topic that refused a message, or NULL. */
  int64_t unstored;       /* The uncommitted messages of the caller in full_topic. */
} msg_admission;

/** Find the batch's policies. Call msg_admission_end afterwards, also after a failure. */
int msg_admission_begin(msg_admission *a, msg_err *err);
/** Set a->full_topic unless all messages are admitted. */
int msg_admission_decide(msg_admission *a, msg_session *session, msg_err *err);
/** After a refusal, sleep until the next attempt. Errors: MSG_FULL if the send must not wait any
 *  longer, MSG_INTERRUPTED, MSG_SHUTDOWN. */
int msg_admission_wait(const msg_admission *a, msg_session *session, int64_t waited_ms,
                       msg_err *err);
void msg_admission_end(msg_admission *a);
/** Enforce the limits of topics after messages were stored in them. After a failure a later send
 *  does it. On a store with transaction.atomically, call this inside it. */
int msg_admission_enforce(msg_node *node, msg_session *session, const msg_texts *topics,
                          msg_err *err);

#endif
