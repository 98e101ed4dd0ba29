/* unread.h - gives back the jobs that a statement has claimed but not read.
 *
 * A table never sees conditions such as `value ->> 'kind' = 'bill'`. But SQLite reads the result
 * columns only of rows that pass them, and nobody can settle a job without its id or token. */
#ifndef MSG_EXT_TRANSACTION_UNREAD_H
#define MSG_EXT_TRANSACTION_UNREAD_H

#include "ext/transaction/calls.h"

/* These are the jobs that one claim of a cursor has leased. */
typedef struct msg_leased {
  int64_t node_serial;
  const msg_list *jobs;
  const bool *is_read; /* There is one for each job. */
} msg_leased;

/** Call this when the cursor closes. It releases the unread jobs with a refund, and no rollback
 *  counts their attempt. If that fails, their leases end by themselves. On an interrupted
 *  connection it releases nothing, and stops renewing all the jobs. */
void msg_unread_release(msg_connection *c, const msg_leased *leased);

#endif
