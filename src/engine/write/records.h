/* records.h - the records of a queue as the host's open transaction sees them. On MongoDB, that
 * transaction's changes wait in a buffer until it commits. */
#ifndef MSG_ENGINE_WRITE_RECORDS_H
#define MSG_ENGINE_WRITE_RECORDS_H

#include "engine/node/node.h"

/** Return the last buffered change of a record, or NULL. */
const msg_change *msg_records_find_change(const msg_call *call, const char *kind, const char *name);
/** Return how many more records of the kind the buffered changes add than they remove. */
int64_t msg_records_added(const msg_call *call, const char *kind);
/** List the records of a kind. Those that have a buffered change come last, and are listed even if
 *  they are outside the range. */
int msg_records_list(const msg_call *call, const msg_record_range *range, msg_record_fn fn,
                     void *arg, msg_err *err);

#endif
