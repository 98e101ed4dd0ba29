/* tables.h - the virtual tables and table-valued functions, and what they share.
 *
 * Each is eponymous, so a user's table or view of the same name takes precedence. Only the closed
 * list in connection/temp.c is also made in temp. A table object belongs to its connection;
 * everything runs on the thread inside that connection. */
#ifndef MSG_EXT_TABLES_H
#define MSG_EXT_TABLES_H

#include "ext/connection/frame.h"
#include "ext/transaction/calls.h"

/* ---- registering: one function a file; each returns an SQLite code ---- */
/* acks.c: msg_acks */
int msg_table_acks_register(msg_connection *c);
/* help.c: msg_help */
int msg_table_help_register(msg_connection *c);
/* messages.c: msg_messages, msg_jobs */
int msg_table_messages_register(msg_connection *c);
/* named_locks.c: msg_named_locks */
int msg_table_named_locks_register(msg_connection *c);
/* runs.c: msg_runs */
int msg_table_runs_register(msg_connection *c);
/* subscriptions.c: msg_subscriptions */
int msg_table_subscriptions_register(msg_connection *c);
/* schedules.c: msg_schedules */
int msg_table_schedules_register(msg_connection *c);
/* sets.c: msg_sets */
int msg_table_sets_register(msg_connection *c);
/* backlogs.c: msg_backlogs */
int msg_table_backlogs_register(msg_connection *c);
/* steps.c: msg_steps, msg_signals */
int msg_table_steps_register(msg_connection *c);
/* policies.c: msg_policies */
int msg_table_policies_register(msg_connection *c);
/* typed_queue_stub.c */
int msg_table_typed_queue_stub_register(msg_connection *c);
/* receive.c: msg_await, msg_claim, msg_request; DIRECTONLY */
int msg_table_receive_register(msg_connection *c);
/* status.c: msg_queues, msg_topics, msg_locks, msg_participants, msg_lanes, msg_listeners;
 * process.c: msg_cursors, msg_stats, msg_settings, msg_doctor */
int msg_table_status_register(msg_connection *c);
/* watch.c: msg_watch; DIRECTONLY */
int msg_table_watch_register(msg_connection *c);
/* marker_table.c: msg_outbox, msg_owner */
int msg_table_marker_register(msg_connection *c);
/* functions.c: the scalar functions */

/** Register a module whose xConnect gets c. The struct msg_help explains the two texts. A module
 *  without a summary is not listed in msg_help. */
int msg_table_register(msg_connection *c, const char *name, const sqlite3_module *module,
                       const char *usage, const char *summary);

/* ---- for the modules ---- */
/* First member of every table. */
typedef struct msg_table {
  sqlite3_vtab base;
  msg_connection *c;       /* outlives the table: the module holds a reference */
  bool needs_claim;        /* A write without a claim is a constraint error, as in msg_acks. */
  struct msg_scan *newest; /* No cursor has started a scan or closed since this one opened. */
} msg_table;

enum {
  MSG_TABLE_DIRECT = 1,     /* may not be used from a schema: views, triggers */
  MSG_TABLE_CONSTRAINT = 2, /* xUpdate refuses before it changes anything: OR IGNORE works */
  MSG_TABLE_INNOCUOUS = 4   /* Even an untrusted schema may use it. */
};

/** xConnect: declare `sql` and make a zeroed object of `size` bytes that begins with a msg_table.
 *  Owns: *out is SQLite's until xDisconnect. Returns an SQLite code. */
int msg_table_connect(sqlite3 *db, msg_connection *c, const char *sql, size_t size, unsigned flags,
                      sqlite3_vtab **out);
/** xDisconnect and xDestroy of a table without anything else to free. */
int msg_table_disconnect(sqlite3_vtab *table);
/** Text for the pzErr of xConnect, and its code. */
int msg_table_refuse(char **text, const msg_err *err);
/** MSG_INVALID if CREATE VIRTUAL TABLE gave arguments. */
int msg_table_no_arguments(int argc, const char *const *argv, msg_err *err);

/* Plans assume that a queue has this many messages, and as many runs. */
#define MSG_TABLE_ROWS 1e6
/** Sets the cost of one query of the store, which examines some rows and returns fewer. All tables
 *  use this scale, so that a join starts from its small side. */
void msg_table_estimate(sqlite3_index_info *info, double examined, double returned);
/** Tells whether constraint `i` compares its column with this literal text. */
bool msg_table_compares_with(sqlite3_index_info *info, int i, const char *text);
/** Ends `plan`, and makes it the text that EXPLAIN QUERY PLAN shows. Even an empty plan gets an
 *  address of its own. Returns an SQLite code. */
int msg_table_set_plan(sqlite3_index_info *info, sqlite3_str *plan);
/** Turns the last result of sqlite3_vtab_in_first or sqlite3_vtab_in_next into ours. */
int msg_table_list_end(int step, msg_err *err);

/** Leaves a method's frame, and returns its SQLite code. Unless rc is MSG_OK, it reports err. */
int msg_table_leave(sqlite3_vtab *table, const msg_frame *frame, int rc, msg_err *err);
/** The node to act through (NULL: the current one) and the call for it. */
int msg_table_call(msg_table *t, const char *node, enum msg_call_kind kind, msg_opened **o,
                   msg_call *call, msg_err *err);

/** xBegin of a table that is written to: SQLite calls it before the statement reads its first row.
 *  Takes the store's write lock then, so that what the statement reads cannot grow stale before it
 *  writes. */
int msg_table_begin(sqlite3_vtab *table);
/** This xSync lets the stores do what they have put off until the commit. */
int msg_table_sync(sqlite3_vtab *table);
/** This xCommit lets the stores wake their waiters. A table that has it needs msg_table_sync too,
 *  and any other table pays for a marker. */
int msg_table_commit(sqlite3_vtab *table);
/** With these methods msg_acks reports its transaction as the marker does, which spares a worker
 *  the marker's cost. Its xBegin calls the first. */
void msg_table_marker_follow(sqlite3_vtab *vtab);
int msg_table_marker_commit(sqlite3_vtab *vtab);
int msg_table_marker_rollback(sqlite3_vtab *vtab);
int msg_table_marker_savepoint(sqlite3_vtab *vtab, int level);
int msg_table_marker_release(sqlite3_vtab *vtab, int level);
int msg_table_marker_rollback_to(sqlite3_vtab *vtab, int level);
/* What an xUpdate does, without the rules that are the same for all. MSG_NOTFOUND: no such row any
 * more, which is no error. */
typedef int (*msg_table_write)(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err);
/** xUpdate: run `write`; the host's last_insert_rowid() stays as it was. */
int msg_table_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid,
                     msg_table_write write);

#endif
