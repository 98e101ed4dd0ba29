/* steps.h - records the steps of a job under its claim, and reads them wherever they are. */
#ifndef MSG_ENGINE_WRITE_STEPS_H
#define MSG_ENGINE_WRITE_STEPS_H

#include "engine/node/node.h"

/** Record a step in the host's transaction. This sets step->sent_ms and step->recorded_ms.
 *  Errors: MSG_LOCKED if the claim has ended; MSG_EXISTS; MSG_INVALID; MSG_TOOBIG. */
int msg_node_add_step(msg_node *node, msg_call *call, msg_step *step, msg_err *err);
/** List the steps or signals of unfinished and dead jobs, by job and then by time. They include
 *  those of the open transaction and of the outbox. filter.sent_ms is ignored. */
int msg_node_list_steps(msg_node *node, const msg_call *call, msg_step_filter filter,
                        msg_step_fn fn, void *arg, msg_err *err);

/* The steps and signals that are to be removed together. This owns their names. */
typedef struct msg_step_removal {
  msg_step *at;
  size_t n, cap;
} msg_step_removal;

/** Add a step or signal of a dead letter, which its id and name identify. A signal takes along the
 *  step into which a worker has copied it.
 *  Errors: MSG_MISUSE unless the job is dead; MSG_NOTFOUND if it has gone; MSG_UNSUPPORTED;
 *  MSG_UNAVAILABLE. */
int msg_step_removal_add(msg_step_removal *removal, msg_node *node, const msg_call *call,
                         msg_step step, msg_err *err);
/** Remove all of them or none, and clear `removal`. On a server this bypasses the host's
 *  transaction. Errors: MSG_MISUSE if a job is no longer dead. */
int msg_step_removal_apply(msg_step_removal *removal, msg_session *session, msg_err *err);
void msg_step_removal_clear(msg_step_removal *removal);

#endif
