/* scan.h - the cursor of a large table, which answers repeated scans from memory.
 *
 * SQLite builds no automatic index on a virtual table. It repeats the scan for each outer row of a
 * join or a correlated subquery. The cursor therefore notes which arguments of xFilter vary, reads
 * the rows once without those, and finds them by a hash of the varying equalities, its *keys*. That
 * may give too many rows, but SQLite tests each one again.
 *
 * The first words of a plan name its arguments. The word of an equality is the column's name,
 * followed by "=", or by MSG_SCAN_KEY if the store does not see it. */
#ifndef MSG_EXT_SCAN_H
#define MSG_EXT_SCAN_H

#include "ext/vtab/tables.h"

#define MSG_SCAN_KEY "#"
/* These are the usual costs of a scan that an index serves, and of one that none does. */
#define MSG_SCAN_INDEXED   64U
#define MSG_SCAN_UNINDEXED SIZE_MAX

/* This is a call of xFilter. A table may make it the first member of a larger struct. */
typedef struct msg_scan_request {
  struct msg_scan *scan;
  int number, argc;
  const char *plan;
  sqlite3_value **argv;
  msg_opened *opened;
  const msg_oid *ids; /* Unless `id_count` is 0, no row with another id is wanted. */
  size_t id_count;
} msg_scan_request;

/* A table implements these. A *source* is a query of its store. */
typedef struct msg_scan_ops {
  size_t row_size;
  /** Opens a source for `argv`, in which a null pointer stands for any value. It leaves *source
   *  NULL if no row can match. */
  int (*open)(msg_scan_request *, sqlite3_value **argv, void **source, msg_err *);
  /** Reads a row, which begins with its id and may borrow from the source.
   *  Errors: MSG_NOTFOUND after the last one. */
  int (*next)(void *source, void *row, msg_err *);
  void (*close)(void *source);
  /** Makes a row independent of its source, and returns its bytes, or 0 when memory is out. */
  size_t (*keep)(void *row);
  void (*clear)(void *row);
  /** Returns the name of a column. It is "" if that cannot be a key, and NULL after the last. */
  const char *(*name)(int column);
  /** Returns a value that borrows from the row or from `hex`. */
  msg_value (*value)(const void *row, int column, char hex[MSG_OID_HEX + 1]);
  /** Returns how many rows could be read for the cost of asking the store for one value of these
   *  keys, which are a set of columns. */
  size_t (*cost)(const msg_scan_request *, uint64_t keys);
} msg_scan_ops;

/* This is the first member of the table's cursor. */
typedef struct msg_scan {
  sqlite3_vtab_cursor base;
  const msg_scan_ops *ops;
  bool is_writer;  /* It has joined a writing statement. */
  const void *row; /* This is the current row, or NULL at the end. */
  /* The other members belong to scan.c. */
  struct msg_scan_cache *cache;
  bool has_scanned, is_cached;
  size_t next;  /* If `is_cached` is set, the scan goes on at this entry of the cache. */
  void *source; /* Otherwise this reads its rows into `buffer`. */
  void *buffer;
} msg_scan;

/** Tells xBestIndex whether a constraint that the store cannot apply could be a key. */
bool msg_scan_may_be_key(sqlite3_index_info *info, int i);

/** xOpen makes a zeroed cursor of `size` bytes with this. */
int msg_scan_open(sqlite3_vtab *table, const msg_scan_ops *ops, size_t size,
                  sqlite3_vtab_cursor **out);
/** xFilter first resets the cursor, and then begins a scan unless no row can match. */
void msg_scan_reset(msg_scan *s, const char *plan);
int msg_scan_begin(msg_scan_request *r, msg_err *err);
/** These are xClose, xNext and xEof. */
int msg_scan_close(sqlite3_vtab_cursor *cursor);
int msg_scan_next(sqlite3_vtab_cursor *cursor);
int msg_scan_eof(sqlite3_vtab_cursor *cursor);

#endif
