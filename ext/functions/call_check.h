/* call_check.h - refuses a statement that would act on other rows than it shows or stores.
 *
 * SQLite may drop a row after a call has acted for it (lost_rows.h), and it copies a call to each
 * place that names its result. Only the compiled program shows either. SQLite does not say which
 * statement has made a call, so we check all that are running. */
#ifndef MSG_EXT_CALL_CHECK_H
#define MSG_EXT_CALL_CHECK_H

#include "ext/connection/connection.h"
#include "ext/functions/lost_rows.h"

/* This is a table that receives messages. */
typedef struct msg_receiver {
  const sqlite3_vtab *table;
  const char *name;
  uint64_t key_columns; /* See msg_lost_rows. */
} msg_receiver;

/** Takes a call as EXPLAIN shows it, such as "msg_send(2)". */
typedef msg_side_effect (*msg_side_effect_lookup)(const char *call);

/** Call this before a function with a side effect runs, and before a table takes messages.
 *  For a function, `receiver` is zeroed. A statement whose program cannot be read passes.
 *  Errors: MSG_MISUSE, which shows the right spelling; MSG_NOMEM; MSG_INTERRUPTED. */
int msg_call_check(msg_connection *c, msg_side_effect_lookup lookup, msg_receiver receiver,
                   msg_err *err);

#endif
