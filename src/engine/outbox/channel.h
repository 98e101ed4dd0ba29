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
  bool knows_queue; /* The server had accepted a node of the main file for this queue before. */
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
/** Tells whether a buffered send should rather go on without the server than wait long for it. */
bool msg_channel_can_spare_server(const msg_channel *channel);

#endif
