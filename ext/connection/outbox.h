/* outbox.h - what the host's open transaction holds beside rows: seen by a virtual table without
 * rows, msg_outbox, whose xBegin, xSavepoint, xRollbackTo, xRollback and xCommit follow it.
 *
 * A batch enters by a nested INSERT of ours into temp.msg_outbox (the eponymous one while there is
 * no temp table). A savepoint that was open before the first batch has no mark: a ROLLBACK TO it
 * cuts to nothing. */
#ifndef MSG_EXT_OUTBOX_H
#define MSG_EXT_OUTBOX_H

#include "ext/connection/connection.h"

/* One marker's content: undone as a whole. */
typedef struct msg_batch {
  /** It is rolled back; the newest comes first. NULL: nothing to do. */
  void (*undone)(const struct msg_batch *);
  /** The transaction has committed. This may be NULL too. */
  void (*committed)(const struct msg_batch *);
  msg_store *store;   /* a reference */
  msg_opened *opened; /* NULL once closed */
  msg_oid *ids;       /* owned */
  size_t n;
  void *data; /* what else `undone` needs; owned, a single allocation */
} msg_batch;

typedef struct msg_outbox_mark {
  int level;
  size_t batches; /* entered before the savepoint */
  size_t writes;  /* in the engine's buffer before the savepoint */
} msg_outbox_mark;

typedef struct msg_outbox {
  msg_batch *at;
  size_t n, cap;
  msg_outbox_mark *marks;
  size_t mark_count, mark_cap;
  /* If msg_acks has joined the transaction first, it alone reports the savepoints, and
   * msg_outbox_add needs no marker. A table that joins later would misplace the open savepoint. */
  const void *reporter;
  bool keeps;         /* The transaction has remembered a send: see engine/write/keep.h. */
  bool joined;        /* a table of ours takes part in the transaction: savepoints are told */
  bool enlisting;     /* a marker for buffered writes is being inserted */
  size_t first_write; /* of those writes; open savepoints were made before it */
  bool open;          /* a marker of ours is being inserted: the last batch is not in yet */
} msg_outbox;

/** Enter a batch (ids are copied) by its marker. On failure it is not in, or was undone.
 *  Errors: MSG_NOMEM; MSG_INTERRUPTED before anything was written; what the marker meets. */
int msg_outbox_enter(msg_connection *c, msg_opened *o, void (*undone)(const msg_batch *),
                     const msg_oid *ids, size_t n, msg_err *err);
/** The `enlist` of msg_txn: inserts a marker unless the transaction has one. */
int msg_outbox_enlist(void *connection, size_t first_write, msg_err *err);
/** Make the host report the end of its transaction, and make room for one msg_outbox_add. */
int msg_outbox_reserve(msg_connection *c, msg_err *err);
/** Add a batch that has no store and no ids. It takes `data`, which has `n` elements. */
void msg_outbox_add(msg_connection *c, void (*committed)(const msg_batch *),
                    void (*undone)(const msg_batch *), void *data, size_t n);
/** xUpdate of the marker: the batch is in. False: no marker of ours. */
bool msg_outbox_let_in(msg_outbox *box);
/** xSavepoint, xRelease, xRollbackTo. Errors: MSG_NOMEM. */
int msg_outbox_savepoint(msg_connection *c, int level);
void msg_outbox_release(msg_outbox *box, int level);
void msg_outbox_rollback_to(msg_connection *c, int level);
/** xCommit, or (undone) xRollback. */
void msg_outbox_finish(msg_outbox *box, bool undone);
/** The node is closed: its batches stay, by their store. */
void msg_outbox_forget(msg_connection *c, const msg_opened *o);
void msg_outbox_clear(msg_connection *c);
/** Connect msg_owner, the virtual table whose xDisconnect releases what is kept on the host. It is
 *  eponymous only: no ROLLBACK or schema reset disconnects it, only the closing of the
 *  connection. */
int msg_outbox_own(msg_connection *c, msg_err *err);

#endif
