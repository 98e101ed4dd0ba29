/* records.h - the records of a queue as the host's open transaction sees them. On MongoDB, that
 * transaction's changes wait in a buffer until it commits. */
#ifndef MSG_ENGINE_WRITE_RECORDS_H
#define MSG_ENGINE_WRITE_RECORDS_H

#include "base/texts.h"
#include "engine/node/node.h"

/* All stored records of one kind, in the order of their names. A zeroed copy is empty. */
typedef struct msg_record_copy {
  msg_texts names, bodies;
  size_t bytes;
} msg_record_copy;

/** Replace the copy with what the store has now. Clear it in the end, also after an error. */
int msg_record_copy_read(msg_record_copy *copy, msg_session *session, const char *kind,
                         msg_err *err);
void msg_record_copy_clear(msg_record_copy *copy);

/** Read one record. The caller frees *body, which is NULL if there is no such record. */
int msg_records_get(const msg_call *call, const char *kind, const char *name, char **body,
                    msg_err *err);
/** Return MSG_EXISTS, without a text, if the kind has `count` records or more. */
int msg_records_check_fewer(const msg_call *call, const char *kind, size_t count, msg_err *err);
/** List the records of a kind. Those that have a buffered change come last. The range may set only
 *  `kind`. */
int msg_records_list(const msg_call *call, const msg_record_range *range, msg_record_fn fn,
                     void *arg, msg_err *err);

#endif
