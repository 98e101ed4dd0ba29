/* cancel.h - the removal of jobs that are not done. Call these inside a msg_local_write. */
#ifndef MSG_LOCAL_CANCEL_H
#define MSG_LOCAL_CANCEL_H

#include "store/local/lifecycle/move.h"

/** Prepare the removal of the messages from `first` to `last`. This records them as cancelled for
 *  keep_ms unless that is 0, and frees their keys. If `in_sets` is set, it also fails their
 *  sets. */
int msg_local_seqs_cancel(msg_local_session *s, int64_t first, int64_t last, bool in_sets,
                          const char *error, int64_t keep_ms, int64_t now_ms, msg_err *err);
/** Call msg_local_seqs_cancel and msg_local_item_drop. */
int msg_local_item_cancel(msg_local_session *s, const msg_local_item *item, const char *error,
                          int64_t keep_ms, int64_t now_ms, msg_err *err);

#endif
