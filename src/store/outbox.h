/* outbox.h - the port of the outbox table: rows in a database file of the host that wait for their
 * delivery to a remote store. The adapter only stores; the protocol is in engine/outbox. */
#ifndef MSG_STORE_OUTBOX_H
#define MSG_STORE_OUTBOX_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/oid.h"
#include "store/destination.h"

/* One send or one settled claim. The rows with the same writer and batch are delivered together. */
typedef struct msg_outbox_row {
  int64_t seq;    /* commit order within the file */
  msg_oid writer; /* the random id of the relay that wrote the row */
  int64_t batch;  /* grows with each batch of that writer */
  int64_t created_ms;
  const void *body; /* see engine/outbox/record.h */
  size_t size;
} msg_outbox_row;

/* A database of the host connection. */
typedef struct msg_outbox_file {
  const char *path; /* "" if the database has no file that outlives the connection */
  const char *vfs;
  uint64_t identity; /* set by `identify` */
  bool written;      /* the host's transaction holds the write lock */
  bool read_only;
  /* `open` needs this flag. With a host it records whether a second connection is ruled out, and
   * without one it obeys that record. */
  atomic_bool *host_only;
  bool lockless; /* the way in which the host opened the file rules out a second connection */
} msg_outbox_file;

enum msg_outbox_access {
  /* Takes no lock that a writer could run into. On a file with a rollback journal the rows may be
   * uncommitted or incomplete, so they can only tell whether a proper read is worthwhile. */
  MSG_OUTBOX_PEEK,
  /* Reads the current rows, and leaves no snapshot open on the host connection. */
  MSG_OUTBOX_READ,
  /* Takes the write lock. With a host, the writes belong to its transaction and a missing table is
   * created. Without one, `close` commits them. */
  MSG_OUTBOX_WRITE,
  /* Keeps other connections from committing until `close`. The table need not exist. */
  MSG_OUTBOX_LOCK
};

/* This is what a file's recorded destinations mean for a node (destination.h). */
typedef struct msg_outbox_scope {
  uint64_t aliases;  /* This is a hash of the other destinations whose rows it delivers, or 0. */
  bool is_undecided; /* Some rows are MSG_ROWS_UNDECIDED. */
  bool is_recorded;  /* The record of its own destination is up to date. */
} msg_outbox_scope;

typedef struct msg_outbox_table msg_outbox_table;

/* Receives a borrowed row. MSG_NOTFOUND ends the scan successfully; any other failure is its
 * result. */
typedef int (*msg_outbox_row_fn)(void *arg, const msg_outbox_row *row);

/* `host` is the host connection, and may only be passed by the thread that is inside it. */
typedef struct msg_outbox_ops {
  /** Describes database number `index` of the host; 0 is main. Returns false past the last one.
   *  The texts are valid until the database is detached. */
  bool (*file)(void *host, int index, msg_outbox_file *out);
  /** Finds the file whose commit decides the host's transaction: the schema `preferred` (or NULL)
   *  if the transaction holds its write lock, else the first file that the transaction has changed,
   *  else the first that it has locked. Returns MSG_NOTFOUND if it has locked none. Any other error
   *  must fail the commit. */
  int (*written_file)(void *host, const char *preferred, msg_outbox_file *out, msg_err *err);
  /** Tells whether a rollback of the host's transaction may undo a change of a database, also of
   *  one in memory. The schema temp does not count. */
  bool (*has_changes)(void *host);
  /** Tells whether the identified file is still a database of the host. */
  bool (*is_attached)(void *host, const msg_outbox_file *file);
  /** Notes which file the path names now, and how the host locks it.
   *  `open` refuses another file under that path. */
  void (*identify)(msg_outbox_file *file);
  /** Opens a node's rows. `host` may be NULL. The arguments must outlive the table.
   *  Errors: MSG_NOTFOUND without a table; MSG_BUSY after `busy_ms`; MSG_AUTH; MSG_READONLY;
   *  MSG_UNSUPPORTED if only the host may open the file, and none is given. */
  int (*open)(void *host, const msg_outbox_file *file, const msg_address *address,
              enum msg_outbox_access access, int64_t busy_ms, msg_outbox_table **out, msg_err *err);
  void (*close)(msg_outbox_table *table);
  /** The result holds as long as the table is open. */
  int (*scope)(msg_outbox_table *table, msg_outbox_scope *out, msg_err *err);
  /** Records the destination unless that is done or forbidden. The table must be writable. */
  int (*record)(msg_outbox_table *table, msg_err *err);
  /** Does the same in a commit of its own, and creates no outbox. This gives up if the file is
   *  locked or the host is using it. It returns whether the destination is recorded now. */
  bool (*try_record)(void *host, const msg_outbox_file *file, const msg_address *address);
  /** Lists the rows without their bodies. `fn` may read the body of its row, or remove the row. */
  int (*scan)(msg_outbox_table *table, bool newest_first, msg_outbox_row_fn fn, void *arg,
              msg_err *err);
  /** Fills in the body, which is valid until `fn` returns. */
  int (*read_body)(msg_outbox_table *table, msg_outbox_row *row, msg_err *err);
  /** Appends the row and sets its seq. */
  int (*insert)(msg_outbox_table *table, msg_outbox_row *row, msg_err *err);
  /** Removes a row if it exists. A seq can be reused, so the batch has to match too. */
  int (*remove)(msg_outbox_table *table, int64_t seq, int64_t batch, msg_err *err);
  /** Tells whether the host's count of changed rows, which `insert` sets to 1, is above 0. */
  bool (*changed_rows)(void *host);
  /** Sets that count to 0. SQLite cannot set it to another number without writing as many rows. */
  int (*reset_changes)(msg_outbox_table *table, msg_err *err);
  /** Tells whether the host's commit does all that `sync` would do. */
  int (*commit_syncs)(msg_outbox_table *table, bool *out, msg_err *err);
  /** Syncs what any process has committed to the file. It needs no connection and takes no lock.
   *  Errors: MSG_IO, MSG_NOMEM. */
  int (*sync)(const msg_outbox_file *file, msg_err *err);
} msg_outbox_ops;

#endif
