/* browse.h - a filter as one statement with bound parameters. Private to store/local. */
#ifndef MSG_LOCAL_BROWSE_H
#define MSG_LOCAL_BROWSE_H

#include "store/local/db/session.h"

#define MSG_LOCAL_ANY_STATE ((1u << MSG_STATE_COUNT) - 1)

/** Tells whether the caller reads nothing of a message but its seq. */
static inline bool msg_local_only_counts(const msg_filter *f) {
  return !(~f->unused & (MSG_FIELDS_ALL | MSG_FIELDS_OTHER) & ~MSG_FIELD_BIT(SEQ));
}

/** Compiles a statement for what the filter means at `now`, in its order and within its limit.
 *  If *has_rows is set, it selects the columns of msg_local_select_row, and no write can move a
 *  job within it. Otherwise it selects only the seq, of at most `first` messages unless that is 0.
 *  *out is the caller's to finalize.
 *  Errors: MSG_NOMEM; as msg_local_fail. */
int msg_local_browse_open(msg_local_session *s, const msg_filter *filter, int first, int64_t now_ms,
                          sqlite3_stmt **out, bool *has_rows, msg_err *err);

#endif
