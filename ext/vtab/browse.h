/* browse.h - a table that shows messages of the store, row by row: msg_messages and msg_jobs.
 *
 * A cursor reads through the node's session, so its node cannot be closed meanwhile. */
#ifndef MSG_EXT_BROWSE_H
#define MSG_EXT_BROWSE_H

#include "engine/write/edit.h"
#include "ext/vtab/plan.h"
#include "ext/vtab/rowids.h"
#include "ext/vtab/scan.h"

/* First member of such a table. A write gets a row number only, which means something in the queue
 * it was read from; so the table remembers through which node its open cursors read. */
typedef struct msg_browse_table {
  msg_table table;
  bool jobs; /* The table shows only unfinished jobs and dead letters. */
  unsigned cursors;
  msg_opened *through; /* of the latest cursor; NULL before the first. It may have been closed */
  bool has_read;       /* An open cursor has set `through`. */
  bool mixed;          /* cursors open at the same time read through different nodes */
  msg_rowids rowids;
  struct msg_browse_writes { /* These describe the statement with the number `statement`. */
    int64_t statement;
    size_t asked;         /* It has asked for so many distinct rowids. */
    bool is_unrestricted; /* The rows come from a scan that msg_safe_updates refuses. */
    bool has_one_id;      /* They were selected by `id =`. */
  } writes;
} msg_browse_table;

/* Its cursor. */
typedef struct msg_browse {
  msg_scan scan;             /* Its rows are messages. */
  msg_opened *opened;        /* This is the node of the current row. */
  const msg_opened *awaited; /* It has waited for the outbox of this node. */
  unsigned states, unused;   /* These are from the filter of its scan. */
  msg_plan_facts plan;       /* Only the flags outlast xFilter. */
} msg_browse;

/** xDisconnect and xDestroy. */
int msg_browse_disconnect(sqlite3_vtab *table);
/** xOpen and xClose. */
int msg_browse_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out);
int msg_browse_close(sqlite3_vtab_cursor *cursor);

/** xFilter for a plan of msg_plan_best. */
int msg_browse_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                      sqlite3_value **argv);

/** Returns the record of the cursor's row, after noting what a writing statement relies on. It is
 *  NULL without memory. */
msg_rowid *msg_browse_record(msg_browse *b);

#endif
