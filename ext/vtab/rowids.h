/* rowids.h - the rowids of messages, and the ids behind the rowids that a table gave to SQLite.
 *
 * SQLite merges the branches of an OR by rowid, and UPDATE and DELETE name their rows by it, so two
 * messages of one statement must never share one. A 96-bit id does not fit into a rowid; a table
 * therefore records the rowids it hands out and resolves the rare collision. */
#ifndef MSG_EXT_ROWIDS_H
#define MSG_EXT_ROWIDS_H

#include "store/types.h"

/* A hash table by rowid. A zeroed one is empty. */
typedef struct msg_rowids {
  struct msg_rowid {
    int64_t number;
    msg_oid id;
    enum msg_expect scanned; /* This is what the message was when its row was read. */
    bool used;
  } * at;
  size_t n, cap;
} msg_rowids;

/** The usual rowid of a message. In a local file it is seq. On MongoDB it follows the second of the
 *  id and, within one sending process, its counter. There, a job with wait_for has a negative
 *  rowid. */
int64_t msg_rowid_of(const msg_message *m);
/** Hand out the usual rowid, or a negative one if another message has that. Errors: MSG_NOMEM. */
int msg_rowids_assign(msg_rowids *l, const msg_message *m, int64_t *out);
/** The message behind a rowid, or NULL if that was not handed out. */
const struct msg_rowid *msg_rowids_find(const msg_rowids *l, int64_t number);
void msg_rowids_clear(msg_rowids *l);

#endif
