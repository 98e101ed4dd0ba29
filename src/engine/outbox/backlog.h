/* backlog.h - this process's copy of the undelivered rows of one file for one destination.
 *
 * The relay delivers from this copy, so it never needs a lock on the host's file for rows that this
 * process committed. The file decides what exists, and the store's receipts decide what has been
 * delivered. Any thread may call these functions. */
#ifndef MSG_ENGINE_OUTBOX_BACKLOG_H
#define MSG_ENGINE_OUTBOX_BACKLOG_H

#include "base/thread.h"
#include "engine/outbox/record.h"
#include "store/outbox.h"

/* A live process delivers its own rows well within this time. */
#define MSG_ABANDONED_MS 1000

/* This is what the order of deliveries and calls needs to know of a record. */
typedef struct msg_summary {
  enum msg_record_kind kind;
  msg_oid job;        /* The record sends or concerns this message. It is zero in a change. */
  const char *key;    /* A send or an edit has this key, unless it is NULL. */
  const char *set;    /* The record adds a member to this set or fails it, unless it is NULL. */
  bool waits_for_set; /* The record sends a job that waits for a set. */
  bool acknowledges;
} msg_summary;

/** Tells whether the record is a settlement, or a send without a set. */
static inline bool msg_summary_is_plain(const msg_summary *s) {
  return (s->kind == MSG_RECORD_SEND || msg_record_kind_settles(s->kind)) && !s->set &&
         !s->waits_for_set;
}

static inline bool msg_summary_is_step(const msg_summary *s) {
  return s->kind == MSG_RECORD_STEP || s->kind == MSG_RECORD_SIGNAL;
}

typedef struct msg_entry {
  struct msg_entry *next;
  uint64_t serial;     /* the order in which entries joined the backlog */
  int64_t set_back_ms; /* the backlog's value when the entry joined */
  msg_outbox_row row;  /* its body points to `body` */
  msg_summary summary; /* Its texts follow the body. */
  unsigned char body[];
} msg_entry;

typedef struct msg_entries {
  msg_entry *first, *last;
} msg_entries;

/* A batch that the store refused. Its rows stay in the file. */
typedef struct msg_refusal {
  struct msg_refusal *next;
  int64_t batch, attempts;
  msg_err error;
} msg_refusal;

/* Identifies some rows. A seq alone is not enough, because the table reuses it. */
typedef struct msg_row_keys {
  struct msg_row_key {
    int64_t seq, batch;
  } * at;
  size_t n, cap;
} msg_row_keys;

typedef struct msg_backlog {
  /* immutable after msg_backlog_init */
  const msg_outbox_ops *ops;
  msg_outbox_file file;
  atomic_bool host_only;   /* `file` points to it, and the adapter changes it */
  msg_address address;     /* The backlog owns the name. */
  atomic_bool is_recorded; /* The file had a record of the address when it was last read. */
  msg_oid writer;          /* of the rows that this backlog's connections write */
  /* It guards the members below. Its holder does no I/O and takes no other lock, but may hold the
   * global lock already. */
  msg_mutex *mtx;
  msg_cond *changed;
  /* guarded by mtx */
  msg_entries waiting, refused;
  size_t count, bytes; /* of both lists */
  uint64_t last_serial;
  uint64_t member_serial;   /* This is the serial of the last entry that adds to a set. */
  uint64_t complex_serial;  /* This is the serial of the last entry that is not plain. */
  uint64_t change_serial;   /* This is the serial of the last entry that is not a send. */
  uint64_t deferred_serial; /* The last deferred commit (relay.h) ends with this entry. */
  uint64_t synced_serial;   /* The rows of the entries up to this serial are on the disk. */
  uint64_t aliases;         /* The table's scope had this member at the last load. */
  bool is_undecided;        /* The relay has to ask the server for the queue's id. */
  int64_t last_batch;
  int64_t last_created_ms;
  int64_t set_back_ms; /* the sum of the steps by which the clock went back from row to row */
  struct msg_writer *writers; /* sorted by id */
  size_t writer_count, writer_cap;
} msg_backlog;

/** Allocates an entry for the record, with room for row->size bytes, which the caller fills. */
msg_entry *msg_entry_new(const msg_outbox_row *row, const msg_record *record);
void msg_entries_push(msg_entries *list, msg_entry *entry);
void msg_entries_clear(msg_entries *list);
int msg_row_keys_add(msg_row_keys *keys, int64_t seq, int64_t batch, msg_err *err);
void msg_row_keys_sort(msg_row_keys *keys);
bool msg_row_keys_have(const msg_row_keys *sorted, const msg_outbox_row *row);

/** Fills a zeroed backlog, which must be cleared after a failure too. Errors: MSG_NOMEM. */
int msg_backlog_init(msg_backlog *b, const msg_outbox_ops *ops, const msg_outbox_file *file,
                     const msg_address *address, msg_err *err);
void msg_backlog_clear(msg_backlog *b);

/** Numbers a new batch. The caller holds the file's write lock, so numbers follow commit order. */
int64_t msg_backlog_next_batch(msg_backlog *b);
/** Takes over the entries of a transaction that has committed, and drops those it discarded,
 *  whose keys must be sorted. `is_synced` says that the commit has synced the file.
 *  Returns the serial of the backlog's newest entry. */
uint64_t msg_backlog_committed(msg_backlog *b, msg_entries *added, const msg_row_keys *discarded,
                               bool is_synced);
/** Makes sure that a power cut cannot undo the commits of the entries up to `serial`.
 *  Errors: those of msg_outbox_ops.sync. */
int msg_backlog_sync(msg_backlog *b, uint64_t serial, msg_err *err);
/** Adds the table's rows that are not known yet. The table must show no uncommitted row. */
int msg_backlog_load(msg_backlog *b, msg_outbox_table *table, msg_err *err);
/** Deletes up to `most` delivered rows from the table. */
int msg_backlog_clean(msg_backlog *b, msg_outbox_table *table, size_t most, msg_err *err);

enum msg_refresh {
  MSG_REFRESH_ABANDONED, /* load rows that another process has left for some time */
  MSG_REFRESH_ADDED,     /* load all rows of other processes */
  MSG_REFRESH_ALL        /* and drop the entries whose rows are gone */
};
/** Catches up with the file, which is locked only if another process has changed the table.
 *  Errors: those of msg_outbox_ops.open, MSG_NOTFOUND included. */
int msg_backlog_refresh(msg_backlog *b, void *host, enum msg_refresh what, int64_t busy_ms,
                        msg_err *err);

/* The caller of the following functions holds b->mtx. */

/** Returns NULL unless the row's batch was refused. */
msg_refusal *msg_backlog_refusal_locked(const msg_backlog *b, const msg_outbox_row *row);
/** Notes that the receipt's batches are in the store up to batch `last`. */
void msg_backlog_delivered_locked(msg_backlog *b, const msg_receipt *receipt, int64_t last);
/** Sets the first waiting batch aside. Returns MSG_OK or MSG_NOMEM. */
int msg_backlog_refused_locked(msg_backlog *b, const msg_outbox_row *first, int64_t attempts,
                               const msg_err *error);
/** Puts the refused entries in front of the waiting ones. */
void msg_backlog_retry_locked(msg_backlog *b);

#endif
