/* commit_plan.h - what the steps of a commit share. commit.c runs them. */
#ifndef MSG_ENGINE_WRITE_COMMIT_PLAN_H
#define MSG_ENGINE_WRITE_COMMIT_PLAN_H

#include "engine/outbox/channel.h"

/* The writes of the transaction to one queue. */
typedef struct msg_commit_plan {
  msg_channel *channel; /* of those that wrote, the one with the strictest settings */
  size_t count, bytes;  /* of the writes that have not been sent directly yet */
  bool settles, settles_member;
  size_t edits;
  bool sends, removes, checks_edits;
  /* The transaction does nothing but this edit. That is atomic by itself, and only the server can
   * tell whether it meets another client's. */
  const msg_record *lone_edit;
  bool needs_server;       /* A claim, a job or an id has to be confirmed. */
  bool offline;            /* Every writing node is offline, and no write needs the server. */
  bool only_sends;         /* Every write is a send without a chosen id. */
  bool sends_with_rows;    /* It only sends, and it goes to the outbox with changed rows. */
  bool is_deferred;        /* The commit returns before the delivery: see outbox/relay.h. */
  msg_channel_file *file;  /* where the writes are recorded */
  msg_outbox_table *table; /* open on that file; NULL if they are sent directly */
  bool recorded;           /* The writes are in that table, which is closed again. */
} msg_commit_plan;

/* ---- commit_plan.c ---- */

/** Fills one plan for each queue. `plans` has room for one for each channel.
 *  Errors: MSG_EXISTS if two sends have the same id. */
int msg_commit_make_plans(const msg_buffer *buffer, msg_commit_plan *plans, size_t *n,
                          msg_err *err);
/** Adds the queue's applied or unapplied writes from index `from` on, apart from the edits. */
int msg_commit_build_unit(const msg_channel *channel, size_t from, bool applied,
                          msg_unit_builder *out, msg_err *err);
/** Tells whether the transaction has changed the host's rows. The first call takes some SQL. */
bool msg_txn_has_changes(msg_txn *txn);

/* ---- commit_direct.c ---- */

/** Writes the plans that are not recorded in an outbox straight to their servers. */
int msg_commit_directly(msg_txn *txn, const msg_commit_plan *plans, size_t n, msg_err *err);
/** Takes back what has been written so from index `from` on, as far as that is possible. */
void msg_commit_undo_direct(msg_txn *txn, size_t from);

#endif
