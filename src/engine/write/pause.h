/* pause.h - pauses topics for all workers, without changing their other limits.
 *
 * The most specific policy applies as a whole. A topic without limits of its own therefore gets a
 * copy of those that it inherits. for_pause marks the copy, so that resuming can remove it.
 * pauses_new marks all rows of a pause, so that a policy that is declared later does not end it. */
#ifndef MSG_ENGINE_WRITE_PAUSE_H
#define MSG_ENGINE_WRITE_PAUSE_H

#include "base/texts.h"
#include "engine/node/node.h"
#include "model/topic_policy.h"

/** Pause or resume a topic, or a pattern and all that it covers, in one unit. *names receives the
 *  sorted names of the changed policies. The caller clears it, also after a failure.
 *  Errors: MSG_INVALID for a bad pattern, for too many policies, and for resuming a topic that only
 *  a wider pattern pauses. */
int msg_pause_set(msg_node *node, const msg_call *call, const char *topic, bool paused,
                  msg_texts *names, msg_err *err);

/** Pause a new policy if a row with pauses_new covers its pattern. A policy that sets only keep_ms
 *  overrides no pause, so it stays as it is, unless it replaces such a row. */
int msg_pause_inherit(const msg_call *call, const msg_pattern *pattern, msg_topic_policy *policy,
                      msg_err *err);

#endif
