/* steps.h - the steps that have not reached the server yet, and their check before a commit. */
#ifndef MSG_ENGINE_OUTBOX_STEPS_H
#define MSG_ENGINE_OUTBOX_STEPS_H

#include "engine/outbox/channel.h"

/** Lists the steps in the outboxes of the host's files, and then those of the open transaction.
 *  A sent_ms of MSG_NEVER matches any. `fn` may run under a backlog's mutex. */
int msg_channel_list_steps(msg_channel *channel, const msg_step_filter *filter, msg_step_fn fn,
                           void *arg, msg_err *err);
/** Asks in one query whether the store lacks the step, and whether its claim holds past `until_ms`.
 *  If so, this sets *sent_ms. MSG_NOTFOUND means that only separate queries can tell. */
int msg_channel_confirm_step(msg_channel *channel, const msg_step *step, int64_t until_ms,
                             int64_t *sent_ms, msg_err *err);
/** Confirms that the unit's steps are new, and that their claims still hold.
 *  Errors: MSG_EXISTS, MSG_LOCKED. */
int msg_channel_check_steps(msg_channel *channel, const msg_unit *unit, msg_err *err);

#endif
