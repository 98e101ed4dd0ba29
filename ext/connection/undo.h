/* undo.h - the undo journal, which lists what must happen when the host's transaction ends.
 *
 * SQLite reports savepoints, commits and rollbacks to a virtual table that the transaction has
 * written to. We therefore insert a marker into the table msg_outbox, which stores no rows. Despite
 * its name, that table is not the outbox for MongoDB. */
#ifndef MSG_EXT_UNDO_H
#define MSG_EXT_UNDO_H

#include "ext/connection/connection.h"

typedef struct msg_undo_entry msg_undo_entry;
typedef void (*msg_undo_fn)(const msg_undo_entry *entry);

struct msg_undo_entry {
  msg_undo_fn undone, committed; /* Either may be NULL. The newest entry is called first. */
  msg_store *store;              /* The entry holds a reference. */
  msg_opened *opened;            /* This is NULL once the node is closed. */
  bool needs_node;               /* The node must stay open until the transaction ends. */
  msg_oid *ids;                  /* The entry owns them. */
  size_t n;
  void *data; /* The entry owns this single allocation. */
};

/* A mark records the lengths of the journal and of the engine's buffer at a savepoint. */
typedef struct msg_undo_mark {
  int level;
  size_t entries, writes;
} msg_undo_mark;

typedef struct msg_undo_journal {
  msg_undo_entry *at;
  size_t n, cap;
  msg_undo_mark *marks;
  size_t mark_count, mark_cap;
  /* If msg_acks has joined the transaction first, it alone reports the savepoints, and
   * msg_undo_add needs no marker. A table that joins later would misplace the open savepoint. */
  const void *reporter;
  /* If this is not 0, the commit fails until a rollback leaves fewer entries. */
  size_t failed_update_end;
  bool keeps;         /* The transaction has remembered a send: see engine/write/keep.h. */
  bool joined;        /* The marker's table takes part in the transaction. */
  bool enlisting;     /* A marker for buffered writes is being inserted. */
  size_t first_write; /* The open savepoints are older than this one of those writes. */
  bool open;          /* A marker is being inserted for at[n], which is not counted yet. */
} msg_undo_journal;

/** Inserts a marker and adds an entry with a copy of the ids. After a failure, the entry is absent
 *  or has been undone. Errors: MSG_NOMEM, MSG_INTERRUPTED, and those of the INSERT. */
int msg_undo_enter(msg_connection *c, msg_opened *o, msg_undo_fn undone, const msg_oid *ids,
                   size_t n, msg_err *err);
/** Inserts a marker unless the transaction has one. This is the `enlist` of msg_txn. */
int msg_undo_enlist(void *connection, size_t first_write, msg_err *err);
/** Makes the host report the end of its transaction, and makes room for one msg_undo_add. */
int msg_undo_reserve(msg_connection *c, msg_err *err);
/** Adds an entry that has no store and no ids. It takes `data`, which has `n` elements. */
void msg_undo_add(msg_connection *c, msg_undo_fn committed, msg_undo_fn undone, void *data,
                  size_t n);
/** Returns the newest entry, or NULL if there is none or a savepoint has begun since. */
const msg_undo_entry *msg_undo_newest(const msg_undo_journal *journal);
/** The marker's xUpdate calls this. It returns false if the INSERT is not ours. */
bool msg_undo_accept_marker(msg_undo_journal *journal);
/** These implement xSavepoint, xRelease and xRollbackTo. Errors: MSG_NOMEM. */
int msg_undo_savepoint(msg_connection *c, int level);
void msg_undo_release(msg_undo_journal *journal, int level);
void msg_undo_rollback_to(msg_connection *c, int level);
/** Calls and removes all entries at a commit, or at a rollback if `undone` is true. */
void msg_undo_finish(msg_undo_journal *journal, bool undone);
bool msg_undo_needs_node(const msg_connection *c, const msg_opened *o);
/** Detaches a closing node from its entries, which keep their store. */
void msg_undo_forget(msg_connection *c, const msg_opened *o);
void msg_undo_clear(msg_connection *c);

#endif
