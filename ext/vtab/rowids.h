/* rowids.h - the rowids of messages, and the ids behind the rowids that a table gave to SQLite.
 *
 * SQLite merges the branches of an OR by rowid, and UPDATE and DELETE name their rows by it, so two
 * messages of one statement must never share one. A 96-bit id does not fit into a rowid; a table
 * therefore records the rowids it hands out and resolves the rare collision. */
#ifndef MSG_EXT_ROWIDS_H
#define MSG_EXT_ROWIDS_H

#include "model/filter.h"
#include "store/types.h"

/* A message to which a rowid was given, and what a writing statement has seen of it. */
typedef struct msg_rowid {
  int64_t number;
  msg_oid id;
  bool used;
  enum msg_state state; /* This and `expect` are from the first scan of the statement. */
  msg_expect expect;
  int64_t statement;                   /* This is the serial number of that statement, or 0. */
  struct msg_scanned_columns *columns; /* An UPDATE allocates these. */
  /* A server's edit, and an UPDATE of a member, need this owned copy, which lacks the value. */
  msg_message *scanned;
} msg_rowid;

/* A hash table by rowid. A zeroed one is empty. */
typedef struct msg_rowids {
  msg_rowid *at;
  size_t n, cap;
} msg_rowids;

/** The usual rowid of a message. In a local file it is seq. On MongoDB it follows the second of the
 *  id and, within one sending process, its counter. */
int64_t msg_rowid_of(const msg_message *m, bool is_local);
/** Hands out the usual rowid, or a negative one if another message has that. The result is valid
 *  until the next call, and is NULL without memory. */
msg_rowid *msg_rowids_assign(msg_rowids *l, const msg_message *m, bool is_local);
/** The message behind a rowid, or NULL if that was not handed out. */
msg_rowid *msg_rowids_find(const msg_rowids *l, int64_t number);
/** Narrows the filter to a superset of the messages with the rowids in `wanted`.
 *  Errors: MSG_NOMEM. */
int msg_rowids_narrow(const msg_rowids *l, const msg_term *wanted, bool is_local, msg_filter *f);
/** Replaces row->scanned. Errors: MSG_NOMEM. */
int msg_rowid_keep(msg_rowid *row, const msg_message *m);
void msg_rowids_clear(msg_rowids *l);

#endif
