/* barrier.h - keeps a call from overtaking the outbox.
 *
 * The server knows nothing of a write that has committed but is not delivered. A call whose result
 * depends on such a write therefore names it in a barrier, and waits for its delivery. */
#ifndef MSG_ENGINE_OUTBOX_BARRIER_H
#define MSG_ENGINE_OUTBOX_BARRIER_H

#include "engine/outbox/channel.h"

/* A kind names the rows that the call must not overtake. */
enum msg_barrier_kind {
  /* The following kinds first load the rows that other processes have committed. They do nothing
   * if the setting `outbox` is off. */

  /* The call follows every row, or with `keyed` those that decide whether that is a duplicate. */
  MSG_BARRIER_ALL,
  /* A channel that opens follows every row, but progress does not extend its timeout. In a file
   * that has had a deferred commit, it leaves this wait to the next call, as such a commit does. */
  MSG_BARRIER_OPEN,
  /* A claim of a job that has run before follows every row, because one may acknowledge the job.
   * The result is MSG_NOTFOUND if no file has an outbox table. */
  MSG_BARRIER_REDELIVERY,
  /* The call follows the send, the edits and the settlements of `job`. An acknowledgement always
   * takes effect, so the result is MSG_NOTFOUND if one remains after a brief wait. */
  MSG_BARRIER_JOB,
  /* The call follows the settlements and edits of all jobs. */
  MSG_BARRIER_SETTLEMENTS,
  /* A send with a key or an id follows all edits, because a removal may free either. */
  MSG_BARRIER_EDITS,

  /* The following kinds see only the rows that this process has committed or loaded already. */

  /* The call follows the settlements, edits, steps and signals of the jobs in `items`, and of those
   * that the open transaction has settled. The server still shows such a claim, which could
   * otherwise be settled twice or after its cancellation, or be resumed on another machine without
   * its steps. */
  MSG_BARRIER_CLAIMS,
  /* If one of `items` is a member of a set, the call follows the sends that add to any set. The
   * job's handler may have sent them, and the set must not finish without them. If such a send
   * waits, the call goes on as MSG_BARRIER_ALL. */
  MSG_BARRIER_MEMBERS,
  /* The call follows the rows that any node of this connection has committed for the queue. */
  MSG_BARRIER_OWN_ROWS
};

typedef struct msg_barrier {
  enum msg_barrier_kind kind;
  const msg_oid *job;
  const msg_message *keyed;
  const msg_settle_item *items;
  size_t n;
  bool removes;    /* The call also follows the sends of waiting jobs, which a removal may fail. */
  bool no_wait;    /* The timeout is 0 instead of write_timeout_ms. */
  bool is_patient; /* Each delivery restarts the timeout, whatever the kind. */
} msg_barrier;

/** Waits until the rows that the barrier names are delivered or refused. `call` supplies the
 *  interrupt probe, and may be NULL.
 *  Errors: MSG_UNAVAILABLE, MSG_INTERRUPTED; MSG_BUSY or MSG_NOMEM if a file could not be loaded;
 *  for MSG_BARRIER_MEMBERS also those of the store. */
int msg_barrier_wait(msg_channel *channel, const msg_call *call, msg_barrier barrier, msg_err *err);
/** Waits for the deferred commits (relay.h) of the whole process, except those to the file
 *  `except`, which may be NULL. As in any commit, a failed delivery only causes a warning.
 *  Errors: MSG_INTERRUPTED. */
int msg_barrier_await_deferred(const msg_channel *channel, const msg_call *call,
                               const msg_channel_file *except, msg_err *err);

#endif
