/* state.h - inside a msg_connection: for the files that keep its parts. */
#ifndef MSG_EXT_STATE_H
#define MSG_EXT_STATE_H

#include "base/open_files.h"
#include "engine/outbox/channel.h"
#include "ext/connection/connection.h"
#include "ext/connection/nested.h"
#include "ext/connection/statement.h"
#include "ext/connection/undo.h"
#include "ext/connection/verdicts.h"

/* Closed nodes remembered for the text of an error. */
enum { MSG_CLOSED_NAMES = 8 };

struct msg_connection {
  /* immutable after new */
  sqlite3 *db;
  int64_t serial;
  int first_generation;        /* This is msg_fork_generation() of the process that opened it. */
  struct msg_connection *next; /* guarded by the global lock */
  msg_waker waker;             /* guarded by the global lock */
  /* the rest: the thread inside the connection */
  int generation;      /* msg_fork_generation() of the process that it belongs to */
  struct {             /* These belong to files.c. */
    msg_open_file *at; /* There is one entry for each schema. */
    int n;
    uint64_t attached; /* This is a hash of the paths of the attached files. */
  } files;
  int refs;
  int depth;               /* verbs running inside one another */
  int handlers;            /* This many SQL handlers are running in their savepoints. */
  int up;                  /* connected tables of ours, eponymous ones included */
  bool owner_up;           /* msg_owner is connected: statements may be kept */
  int temp_up;             /* temp.msg_outbox is connected: the temp tables exist */
  bool keeps_marker;       /* That table is committed, so no ROLLBACK can remove it. */
  bool preloaded;          /* Loading has created the temp tables that receive. */
  uint64_t noisy;          /* hash of the last statement found unsafe for DDL */
  unsigned watches_import; /* see import.h */
  bool evicting;           /* msg_cache_sync is deleting rows, so triggers send no notices */
  bool has_planned_jobs;   /* The xBestIndex of msg_jobs sets this. */
  /* The xUpdate of a table with msg_table_commit is running. */
  bool table_reports_commit;
  /* Our last error had this code as its cause. The host sees a locked table as SQLITE_BUSY. */
  int last_native_error;
  struct msg_restarts { /* These belong to vtab/restart.c. The times are monotonic. */
    int count;
    int64_t first_ms, last_ms;
  } restarts;
  msg_opened *nodes;
  msg_opened *current;
  bool current_closed; /* by msg_close: no default is opened behind it */
  bool open_failed;    /* See msg_connection_open_failed. */
  char *closed[MSG_CLOSED_NAMES];
  unsigned closed_next;
  bool has_safe_updates;
  int64_t changes; /* This counts the calls that may have changed a message. */
  struct {         /* These belong to vtab/receive.c. */
    unsigned cursors;
    bool has_read; /* One of the open cursors, or one before it, has given out a claim. */
  } claims;
  struct msg_local_scan *local_scans; /* This belongs to the local adapter. */
  msg_statement statement;
  msg_verdicts verdicts;
  msg_nested nested;
  msg_undo_journal undo;
  msg_txn txn;
  msg_help *help;
  size_t help_count, help_capacity;
};

/** What was filled of a node, half-built ones too. */
void msg_opened_free(msg_opened *o);
/** Returns the connection with this serial number, whose mutex the caller must then leave. This
 *  never waits. It sets *is_busy and returns NULL if the connection is in use or has no mutex. */
msg_connection *msg_connection_try_enter(int64_t serial, bool *is_busy);
/** Ends a wait of the connection with this serial number. Returns false if there is none such. */
bool msg_connection_wake(int64_t serial);
/** Tells whether the connection still belongs to the parent of this process. */
bool msg_connection_forked(const msg_connection *c);
/** Lets a child take the connection over if its databases and messages are all in memory. Refuses
 *  the child's own connection if it lacks its locks on a file. Errors: MSG_FORKED, MSG_NOMEM. */
int msg_connection_check_fork(msg_connection *c, msg_err *err);
/** In a child, removes the nodes that keep it from taking the connection over. It frees nothing. */
void msg_connection_abandon_inherited(msg_connection *c);

#endif
