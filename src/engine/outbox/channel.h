/* channel.h - writing to a store that cannot join the host's transaction.
 *
 * A connection has one msg_txn, which buffers the writes of its open transaction, and one
 * msg_channel for each node that it has open on such a store. Both belong to the thread that is
 * inside the connection. docs/internals/protocols.md explains the commit protocol. */
#ifndef MSG_ENGINE_OUTBOX_CHANNEL_H
#define MSG_ENGINE_OUTBOX_CHANNEL_H

#include "engine/outbox/buffer.h"
#include "engine/outbox/relay.h"

/* A lease with less than this left is extended, so that it outlasts the host's commit. */
enum { MSG_LEASE_MARGIN_MS = 1000 };

typedef struct msg_txn {
  /* The connection sets these before it opens a channel. */
  const msg_outbox_ops *ops;
  void *host;
  /* Called after writes were buffered from index `first` on. It makes sure that the host reports
   * its savepoints and the end of its transaction, and commits if no transaction is open. */
  int (*enlist)(void *arg, size_t first, msg_err *err);
  void *arg;
  void (*warn)(const char *text);

  struct msg_channel *channels;
  msg_buffer buffer;
  int prepare_rc; /* The last msg_txn_prepare returned this. SQLite passes on only its text. */
  bool recorded;  /* the open transaction has changed an outbox table */
  bool in_doubt;  /* a direct write failed, but may have reached the store */
  bool stands;    /* A rollback leaves the direct writes alone, because they have ended a job. */
  /* This says whether the transaction had changed the host's rows when its commit began. */
  enum { MSG_ROWS_UNKNOWN, MSG_ROWS_UNCHANGED, MSG_ROWS_CHANGED } rows;
} msg_txn;

/* A channel's use of one file, and what the open transaction has recorded in it. */
typedef struct msg_channel_file {
  struct msg_channel_file *next;
  msg_relay *relay;
  uint64_t last_serial; /* The rows that the channel has committed end with this entry. */
  bool has_table;       /* The channel has committed to the outbox table, so that exists. */
  int64_t first_batch;  /* 0 if nothing was recorded */
  bool awaited;         /* the commit waits for their delivery */
  bool is_deferred;     /* It leaves that wait to later calls: see relay.h. */
  bool commit_syncs;    /* The host's commit syncs the file, so the relay need not. */
  msg_entries added;
  msg_row_keys discarded;
} msg_channel_file;

typedef struct msg_channel {
  struct msg_channel *next;
  msg_txn *txn;
  msg_node *node;
  msg_store *store;
  msg_session *session;
  msg_call own_call;           /* A wait uses this if it has no call of the host. */
  msg_outbox_table *main_lock; /* msg_channel_lock_main has taken this lock, if it is not NULL. */
  msg_settings settings;       /* as at opening; only those that cannot change are used */
  msg_address address;         /* The channel owns the name. */
  bool read_only;              /* the channel shows the outbox, but delivers nothing */
  msg_channel_file *files;
  int64_t edits_due_ms; /* msg_channel_load_edits reads the files again from this monotonic time. */
  msg_texts filled;     /* the topics whose limits are enforced after the commit */
  msg_err fallback;     /* why the last commit could not use the outbox; rc is MSG_OK if it could */
} msg_channel;

/* These are the rows that the host's files hold for one queue. Some may be delivered already. */
typedef struct msg_destination {
  const char *name;
  int64_t rows, oldest_ms;
  msg_channel *channel; /* This is NULL unless the connection has a node on that queue. */
} msg_destination;
typedef int (*msg_destination_fn)(void *arg, const msg_destination *destination, msg_err *err);

/* ---- channel.c ---- */

/** Opens a channel and starts to deliver what the host's files hold for it. `cluster` names the
 *  servers and the database, without credentials. The node and session must outlive the channel. */
int msg_channel_open(msg_txn *txn, msg_node *node, msg_session *session, const char *cluster,
                     bool read_only, msg_channel **out, msg_err *err);
/** Calls msg_relay_finish for each file. The channel stays usable. NULL is allowed. */
void msg_channel_finish(msg_channel *channel);
/** The channel must not be busy. NULL is allowed. */
void msg_channel_close(msg_channel *channel);
/** Does the open transaction still need the channel? NULL is allowed. */
bool msg_channel_is_busy(const msg_channel *channel);
/** Is the setting `offline` on, or is the store known to be unreachable? */
bool msg_channel_offline(const msg_channel *channel);

/* ---- files.c ---- */

int msg_channel_attach(msg_channel *channel, const msg_outbox_file *file, msg_channel_file **out,
                       msg_err *err);
/** Catches up with every file of the host. Returns MSG_NOTFOUND if none has an outbox table. */
int msg_channel_refresh(msg_channel *channel, enum msg_refresh what, msg_err *err);
/** Loads the outbox rows that other processes have committed, so that the caller can wait for the
 *  edits among them. It does nothing within 20 ms of its last load, because frequent calls such as
 *  acknowledgements use it, and reading the files costs as much as a round trip to the server.
 *
 *  A call can therefore miss an undelivered edit that is less than 20 ms old. That is harmless: the
 *  COMMIT of an edit waits longer than that for its delivery, so it has not returned yet, and
 *  nobody can rely on the edit coming before the call. */
int msg_channel_load_edits(msg_channel *channel, msg_err *err);
/** Tells whether the host or the channel holds the write lock of one of the host's files. */
bool msg_channel_holds_write_lock(const void *channel);
/** Holds the write lock of main, so that no settlement commits there. This does nothing if the host
 *  has that lock itself, or if it cannot be had. Errors: MSG_BUSY, MSG_NOMEM. */
int msg_channel_lock_main(msg_channel *channel, msg_err *err);
void msg_channel_unlock_main(msg_channel *channel);

/* ---- lookup.c ---- */

/** Reads the items' messages that are in one of `states`, without their values, sorted by id.
 *  Java's locks cost a second query, which a caller that needs a claim's token can spare. */
int msg_channel_read_messages(msg_channel *channel, const msg_settle_item *items, size_t n,
                              unsigned states, bool locks, msg_list *out, msg_err *err);
/** Searches a result of msg_channel_read_messages. Returns NULL if the message is not in it. */
const msg_message *msg_channel_find_message(const msg_list *sorted, const msg_oid *id);

/* ---- writes.c ---- */

/** Buffers the unit, which takes effect when the transaction commits. */
int msg_channel_write(msg_channel *channel, const msg_actor *actor, msg_unit *unit, msg_err *err);
/** Completes a call that has buffered writes from index `first` on and has the result `rc`. It
 *  enlists the transaction, and a failed call leaves none of its writes. */
int msg_txn_end_call(msg_txn *txn, size_t first, int rc, msg_err *err);
/** Returns MSG_TOOBIG, with this remedy, if the buffered writes do not fit into the outbox. */
int msg_channel_check_room(msg_channel *channel, int64_t limit, const char *remedy, msg_err *err);
/** Appends a record change to the buffer of a transaction that is enlisted already. */
int msg_channel_buffer_change(msg_channel *channel, const msg_change *c, msg_err *err);
/** Removes an entry of the outbox when the transaction commits. */
int msg_channel_discard(msg_channel *channel, int64_t file, int64_t seq, int64_t batch,
                        msg_err *err);
/** Tells whether the open transaction has settled the job, or has removed it. */
bool msg_channel_ends_claim(const msg_channel *channel, const msg_oid *id);
/** Reads the claims that the store has on the items' messages, without values, sorted by id. */
int msg_channel_read_claims(msg_channel *channel, const msg_settle_item *items, size_t n,
                            msg_list *out, msg_err *err);
/** Confirms that the settled claims still hold, and extends the leases that are about to end.
 *  Errors: MSG_LOCKED. */
int msg_channel_check_leases(msg_channel *channel, const struct msg_unit_settle *settles,
                             size_t count, msg_err *err);
/** Takes back claims whose call has failed, so that they cost no attempt. This does not wait. */
void msg_channel_undo_claims(msg_channel *channel, const msg_list *claimed);
/** Removes the claimed jobs, from index `from` on, whose ack was waiting in the outbox. */
int msg_channel_drop_acked(msg_channel *channel, const msg_call *call, msg_list *claimed,
                           size_t from, msg_err *err);

/* ---- duplicates.c ---- */

/** Sets `existed` and `id` if an earlier send of the open transaction makes `put` a duplicate. */
bool msg_channel_find_buffered_duplicate(const msg_channel *channel, msg_put *put);
/** Does what the store's find_duplicate does, and counts the writes of the open transaction and of
 *  the outbox too. In a transaction, it finds only the former while the store is out of reach.
 *  `knows_key` is set if the store has answered. */
int msg_channel_find_duplicate(msg_channel *channel, const msg_call *call, msg_put *put,
                               msg_err *err);
/** Finds out which of the transaction's sends are duplicates. It asks only once for each. */
int msg_channel_resolve_keys(msg_channel *channel, const msg_call *call, msg_err *err);
/** Drops the transaction's duplicates with the topic and key of `m`: those of the message `of`, or
 *  all if that is NULL. After a removal or a replacement, the store would take them for jobs. */
int msg_channel_drop_duplicates(msg_channel *channel, const msg_message *m, const msg_oid *of,
                                msg_err *err);

/* ---- steps.c ---- */

/** Lists the steps in the outboxes of the host's files, and then those of the open transaction.
 *  A sent_ms of MSG_NEVER matches any. `fn` may run under a backlog's mutex. */
int msg_channel_list_steps(msg_channel *channel, const msg_step_filter *filter, msg_step_fn fn,
                           void *arg, msg_err *err);
/** Asks in one query whether the store lacks the step, and whether its claim holds past `until_ms`.
 *  If so, this sets *sent_ms. MSG_NOTFOUND means that only separate queries can tell. */
int msg_channel_confirm_step(msg_channel *channel, const msg_step *step, int64_t until_ms,
                             int64_t *sent_ms, msg_err *err);
/** Confirms that the unit's steps are new, and that their claims still hold.
 *  Errors: MSG_EXISTS, MSG_LOCKED. */
int msg_channel_check_steps(msg_channel *channel, const msg_unit *unit, msg_err *err);

/* ---- write/commit.c ---- */

/** The last step before the host commits. It runs again if a busy COMMIT is retried. */
int msg_txn_prepare(msg_txn *txn, msg_err *err);
/** The host has committed. Waits for the delivery, unless the commit is deferred or offline. */
void msg_txn_commit(msg_txn *txn);
/** The host has rolled back to a savepoint at which the buffer held `writes`. */
void msg_txn_rollback_to(msg_txn *txn, size_t writes);
void msg_txn_rollback(msg_txn *txn);

/* ---- pending.c ---- */

typedef struct msg_pending {
  int64_t file; /* the position among the channel's files */
  const msg_outbox_row *row;
  const msg_record *record; /* NULL if the row cannot be decoded */
  bool refused;
  int64_t attempts;
  const char *error; /* NULL if no attempt has failed */
} msg_pending;
/* Runs under the backlog's mutex, so it may only copy the entry. */
typedef int (*msg_pending_fn)(void *arg, const msg_pending *entry);

int msg_channel_pending(msg_channel *channel, msg_pending_fn fn, void *arg, msg_err *err);
/** Delivers now, for at most `timeout_ms`, and counts the entries that remain. */
int msg_channel_flush(msg_channel *channel, const msg_call *call, int64_t timeout_ms,
                      int64_t *remaining, msg_err *err);
/** Delivers the record changes that earlier commits have left in the outbox, also refused ones.
 *  Errors: MSG_UNAVAILABLE if one remains; MSG_INTERRUPTED; MSG_NOMEM. */
int msg_channel_deliver_changes(msg_channel *channel, const msg_call *call, msg_err *err);
/** Lists facts for msg_doctor. Needs no network. */
int msg_channel_describe(msg_channel *channel, msg_describe_fn fn, void *arg);

#endif
