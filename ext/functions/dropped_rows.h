/* dropped_rows.h - finds a loop over received messages in which SQLite may drop a row unnoticed.
 *
 * A table never sees a condition such as `value ->> 'kind' = 'bill'`. The compiled program shows it
 * as a jump to the instruction that advances the table's cursor. */
#ifndef MSG_EXT_DROPPED_ROWS_H
#define MSG_EXT_DROPPED_ROWS_H

#include <stddef.h>

#include "ext/host/program.h"

/* This is a table that receives messages. */
typedef struct msg_receiver {
  const sqlite3_vtab *table;
  const char *name;
  /* Only a claim has these bits, one for the column id and one for token. It gives back the
   * rejected jobs if the statement reads one of them. */
  uint64_t key_columns;
} msg_receiver;

/* This follows one program. It starts zeroed. */
typedef struct msg_dropped_rows {
  struct msg_receiving_loop *loops; /* It is owned, and has one for each cursor of the table. */
  size_t count, cap;
} msg_dropped_rows;

/** Takes the program's next instruction, and sets *found if that ends such a loop. Returns an
 *  SQLite code. */
int msg_dropped_rows_visit(msg_dropped_rows *d, const msg_receiver *receiver,
                           const msg_instruction *in, bool *found);
void msg_dropped_rows_clear(msg_dropped_rows *d);

#endif
