/* task_policies.h - stores the policies that the code of tasks declares.
 *
 * Both functions write only the rows that differ, in one unit, and keep their other columns. They
 * set *changed to the number of those rows. Errors: MSG_INVALID for too many policies. */
#ifndef MSG_ENGINE_WRITE_TASK_POLICIES_H
#define MSG_ENGINE_WRITE_TASK_POLICIES_H

#include "base/texts.h"
#include "engine/node/node.h"
#include "model/topic_policy.h"

enum { MSG_TASK_RETRIES = MSG_POLICY_MAX_ATTEMPTS | MSG_POLICY_BACKOFF };

/** Makes the columns MSG_TASK_RETRIES of each topic's own row equal to those of the policy with the
 *  same index, and removes a row that is empty then. */
int msg_tasks_set_retries(msg_node *node, const msg_call *call, const msg_texts *topics,
                          const msg_topic_policy *retries, size_t *changed, msg_err *err);
/** Gives the default history of tasks to each topic that no row gives a keep_ms. */
int msg_tasks_keep_history(msg_node *node, const msg_call *call, const msg_texts *topics,
                           size_t *changed, msg_err *err);

#endif
