/* rowids.h - the ids behind the row numbers that a table gave to SQLite.
 *
 * UPDATE and DELETE first collect row numbers, then write. By the number alone MongoDB would have
 * to read, for each row, all messages that were sent in the same second. */
#ifndef MSG_EXT_ROWIDS_H
#define MSG_EXT_ROWIDS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/oid.h"

/* All zero is empty. */
typedef struct msg_rowids {
  struct msg_rowid {
    int64_t number;
    msg_oid id;
  } * at;
  size_t n, cap;
  bool sorted; /* writing has begun */
} msg_rowids;

/** The first one after a look-up is another statement's, and begins anew. Errors: MSG_NOMEM. */
int msg_rowids_add(msg_rowids *l, int64_t number, const msg_oid *id);
/** NULL: not known, or given for different messages. */
const msg_oid *msg_rowids_find(msg_rowids *l, int64_t number);
void msg_rowids_clear(msg_rowids *l);

#endif
