/* pause.h - pauses topics for all workers, without changing their other limits.
 *
 * The most specific policy applies as a whole. A topic without limits of its own therefore gets a
 * copy of those that it inherits. for_pause marks the copy, so that resuming can remove it. */
#ifndef MSG_ENGINE_WRITE_PAUSE_H
#define MSG_ENGINE_WRITE_PAUSE_H

#include "base/texts.h"
#include "engine/node/node.h"

/** Pause or resume a topic, or a pattern and all that it covers, in one unit. *names receives the
 *  sorted names of the changed policies. The caller clears it, also after a failure.
 *  Errors: MSG_INVALID for a bad pattern, for too many policies, and for resuming a topic that only
 *  a wider pattern pauses. */
int msg_pause_set(msg_node *node, const msg_call *call, const char *topic, bool paused,
                  msg_texts *names, msg_err *err);

#endif
