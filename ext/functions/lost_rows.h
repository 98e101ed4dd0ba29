/* lost_rows.h - finds a path on which a program acts for a row, and neither shows nor stores it.
 *
 * A row is lost if the program can get from an acting call to the same call again, or from a
 * received row to the table's next row, without passing an output. A send in a statement that
 * writes a table must also not reach the end without an output. An unknown opcode falls through, so
 * that a future SQLite causes a miss and not a refusal. */
#ifndef MSG_EXT_LOST_ROWS_H
#define MSG_EXT_LOST_ROWS_H

#include <stddef.h>

#include "ext/host/program.h"

/* This is a function that sends, receives, settles or edits, or a table that receives. */
typedef struct msg_side_effect {
  const char *name; /* It is static, or NULL for an instruction that does not act. */
  bool sends, is_table;
} msg_side_effect;

/* A later kind outranks an earlier one. */
enum msg_loss {
  MSG_LOSS_NONE,
  MSG_LOSS_DUPLICATE, /* A duplicate key ends the statement, and only a rollback undoes its send. */
  MSG_LOSS_DROPPED,   /* A condition, a join or an OFFSET drops the row. */
  MSG_LOSS_UNSTORED,  /* A writing statement skips the row of a send. */
  MSG_LOSS_SORTED     /* A sort with a limit drops the row. */
};

typedef struct msg_lost_rows {
  /* A claim has a bit here for the column id and one for token. It gives back the dropped jobs if
   * the statement reads one of them. The other members start zeroed. */
  uint64_t key_columns;
  struct msg_vertex *program; /* The caller frees it. */
  size_t length, cap;
  bool is_trigger;
  enum msg_loss loss;     /* This is the worst loss in the programs that have ended. */
  msg_side_effect effect; /* This is the first side effect with that loss. */
} msg_lost_rows;

/** Takes the next instruction of a statement, which may call that function or open that table. Both
 *  functions return an SQLite code. */
int msg_lost_rows_add(msg_lost_rows *p, const msg_instruction *in, msg_side_effect effect);
int msg_lost_rows_finish(msg_lost_rows *p);

#endif
