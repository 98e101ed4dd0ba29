/* pause.h - pauses topics for all workers. A topic is paused while any matching row is paused. */
#ifndef MSG_ENGINE_WRITE_PAUSE_H
#define MSG_ENGINE_WRITE_PAUSE_H

#include "engine/node/node.h"

/** Pause or resume the row of this name, and no other. Resuming removes a row that sets nothing
 *  else. Errors: MSG_INVALID for a bad pattern, for too many policies, and for resuming what only a
 *  wider pattern pauses. */
int msg_pause_set(msg_node *node, const msg_call *call, const char *topic, bool paused,
                  bool *changed, msg_err *err);

#endif
