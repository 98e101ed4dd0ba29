/* signals.h - stores signals among the steps, and wakes their jobs in the same transaction. */
#ifndef MSG_MONGO_LIFECYCLE_SIGNALS_H
#define MSG_MONGO_LIFECYCLE_SIGNALS_H

#include "store/mongo/client/work.h"

/** Deliver a signal. If the store lacks its job, nothing is written and *has_job is false. */
int msg_mongo_signal_add(msg_mongo_txn *t, const msg_signal *signal, bool *has_job, msg_err *err);
/** Deliver a signal to a job whose recipients may differ from those of signal->job. Nothing is
 *  written unless that job was sent before `before_ms`, by the server's clock. */
int msg_mongo_signal_redirect(msg_mongo_txn *t, const msg_signal *signal, int64_t before_ms,
                              msg_err *err);

#endif
