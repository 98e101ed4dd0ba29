/* row_numbers.h - rowids for a table that can read some of its rows alone.
 *
 * For an OR or a RIGHT JOIN, SQLite reads a table several times with different terms, and takes
 * equal rowids for the same row. A row's position in one such read is therefore no rowid. */
#ifndef MSG_EXT_ROW_NUMBERS_H
#define MSG_EXT_ROW_NUMBERS_H

#include "model/value.h"

typedef struct msg_row_numbers {
  struct msg_row_number *at; /* These are sorted by key. */
  size_t n, cap;
} msg_row_numbers;

/** Returns the number of the row with these keys, or 0 without memory. New rows count from 1. A key
 *  is a text, an integer or NULL. */
int64_t msg_row_number(msg_row_numbers *numbers, const msg_value *first, const msg_value *second);
void msg_row_numbers_clear(msg_row_numbers *numbers);

#endif
