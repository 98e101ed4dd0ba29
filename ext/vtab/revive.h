/* The order in which one UPDATE revives jobs. A server decides after each row, so a waiting job
 * would die again if it were revived before its members. It is therefore postponed while the
 * statement has a row for a dead member of its set. */
#ifndef MSG_EXT_REVIVE_H
#define MSG_EXT_REVIVE_H

#include "ext/vtab/browse_write.h"

/* The jobs that the running statement has postponed. A zeroed one is empty. */
typedef struct msg_postponed {
  msg_message *at; /* Each has only its id, part_of and wait_for. */
  size_t n, cap;
} msg_postponed;

/** Applies the update to the target. If that revives it, the postponed jobs that waited for it
 *  follow. `rows` are the rows of the statement. */
int msg_revive_in_order(msg_postponed *postponed, const msg_rowids *rows, const msg_target *target,
                        msg_update update, msg_err *err);
void msg_postponed_clear(msg_postponed *postponed);

#endif
