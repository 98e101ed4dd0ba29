/* batch.h - runs a handler for a batch of messages, and settles them in the same transaction.
 *
 * The claims are committed before that transaction begins, so that a job that kills its worker
 * still uses up its attempts. The option `run` is executed once for each message, outside the
 * transaction, however often that is repeated. */
#ifndef MSG_EXT_WORKER_BATCH_H
#define MSG_EXT_WORKER_BATCH_H

#include "ext/worker/worker.h"

/** Process the messages, or only the first ones if those are slow, and give back the unfinished
 *  jobs. A failing handler is not an error. After an error no transaction is open. */
int msg_worker_process(msg_worker *w, const msg_list *messages, msg_err *err);
/** Store w->answers. After MSG_UNAVAILABLE they stay for another call, unless this is the
 *  `last`. */
int msg_worker_flush_answers(msg_worker *w, bool last, msg_err *err);

#endif
