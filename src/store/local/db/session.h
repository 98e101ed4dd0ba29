/* session.h - one thread's handle on one queue of a file: statements, busy handling, transactions.
 * Private to store/local. Everything here runs on the session's thread. */
#ifndef MSG_LOCAL_SESSION_H
#define MSG_LOCAL_SESSION_H

#include "base/mem.h"
#include "base/str.h"
#include "base/thread.h"
#include "store/local/db/audience.h"
#include "store/local/db/habits.h"
#include "store/local/db/host.h"
#include "store/local/db/schema.h"
#include "store/subscriptions.h"

/* Statements of the hot verbs, kept between calls. One slot a text; released by session_release. */
enum { MSG_LOCAL_SLOTS = 128 };

typedef struct msg_local_store msg_local_store;

/* These are the expiring messages of the host's open transaction. See lifetimes.h. */
typedef struct msg_local_lifetimes {
  unsigned data_version; /* Any commit to the file changes this, and so outdates the rest. */
  int64_t first_seq;     /* This is 0 if the transaction has no lifetime to restart. */
  int64_t first_sent_ms;
  int64_t due_ms;    /* A commit after this time restarts the lifetimes. */
  msg_str fixed_ids; /* These messages keep their delete_at. It is a JSON array without brackets. */
} msg_local_lifetimes;

typedef struct msg_local_session {
  msg_session base;
  /* immutable after open */
  msg_local_store *store;
  sqlite3 *db; /* the lent host, or our own connection */
  bool own;
  char *schema;     /* schema name as SQL identifier, quoted: "main" */
  char *schema_raw; /* unquoted, for sqlite3_txn_state */
  char *queue;
  int64_t busy_timeout_ms;
  int64_t participant_timeout_ms; /* from the settings of session_open */
  /* owner thread only */
  msg_host *host; /* whose connection is lent, or for whom the own one acts; NULL: nobody */
  msg_local_habits habits; /* own */
  bool claiming;           /* what is written is a claim */
  sqlite3_stmt *slot[MSG_LOCAL_SLOTS];
  bool slot_busy[MSG_LOCAL_SLOTS];
  const char *slot_sql[MSG_LOCAL_SLOTS];
  size_t slot_last, slots_busy;  /* checked out last; how many are */
  sqlite3_stmt *newest, *oldest; /* most of the kept, as SQLite lists them one behind the other;
                                    NULL: to be found */
  bool schema_known;   /* the schema was seen current; cleared by release and by "no such table" */
  const char *what;    /* the verb going on, for error texts; static */
  bool vanished;       /* set by msg_local_fail: "no such table" of ours */
  int64_t swept_at_ms; /* last look of sweep; 0 never */
  int64_t sweep_pause_ms;     /* no look for so long after it, unless forced */
  int64_t liveness_at_ms;     /* last look at the processes of claims; 0 never */
  int swept;                  /* rows the last sweep moved */
  bool leases_held;           /* see hold_leases in store/transaction.h */
  bool claim_dry, claim_wide; /* hints: the last claim found nothing; found messages with expiry or
                                 recipients */
  int64_t marks_left;         /* seen: marks until the next compaction of floors; 0 at first */
  int compactions;
  int64_t uncounted_at_ms; /* When a send last found that the file has no counters. */
  bool counters_seen;      /* See msg_local_is_counting. */
  bool creates_tables;     /* The write under way creates and repairs the tables itself. */
  bool rights_deferred;    /* See msg_local_defer_rights. */
  bool owns_transaction;   /* A call further up the stack runs msg_local_prepare_commit. */
  bool signal_due;         /* A write that may end a wait has not been signalled yet (signal.h). */
  bool locks_unchecked;    /* A write has not passed msg_local_check_locks yet. */
  bool tries_only, try_failed; /* See try_lock_only in store/transaction.h. */
  bool sets_changed;           /* `before_commit` has to run in this transaction. */
  int (*before_commit)(struct msg_local_session *s, bool for_host, msg_err *err);
  msg_local_lifetimes lifetimes;
  struct msg_local_horizon
      *horizon; /* horizon.h: how far there is nothing new, by node and pattern */
  size_t horizons;
  /* These two belong to msg_local_audience_take. */
  msg_local_audience node_listeners, queue_listeners;
  struct {       /* These belong to lifecycle/runs.c. */
    char *queue; /* Unless it is NULL, this write has read `policies` for that queue. */
    msg_policies *policies;
    int added; /* The runs that were written since old ones were last removed. */
    int64_t swept_at_ms;
    int64_t numbered, numbered_at_ms; /* So many runs got a number in that millisecond. */
  } history;
  struct msg_local_search {          /* These belong to lifecycle/ended.c. */
    char position[MSG_NODE_MAX + 1]; /* The next search begins below this name. */
    int64_t at_ms;                   /* The time of the last search. */
    unsigned closed_nodes;           /* The value of msg_closed_nodes_count() at that time. */
    bool repeats;                    /* The last search has found nodes, so there may be more. */
  } search;
  struct msg_local_subscriptions { /* These belong to delivery/subscriptions.c. */
    msg_subscriptions *set;
    int64_t checksum, read_ms;
    unsigned data_version, generation;
  } subscriptions;
} msg_local_session;

/** Drop the policies that an earlier write has read. */
void msg_local_forget_policies(msg_local_session *s);

/* ---- statements ---- */

/** A statement for `sql`, whose every "@" is the quoted schema (see msg_schema_expand).
 * sql must be a string literal: its address is the key of the slot. Checked out until
 * msg_local_done; a second user of the same text gets one of its own. Errors: as msg_local_fail. */
int msg_local_stmt(msg_local_session *s, const char *sql, sqlite3_stmt **out, msg_err *err);
/** Keep a statement of `sql` that will run as it is: SQLite does not compile it anew, which fails
 *  for want of memory or while an interrupt is pending. */
int msg_local_ready(msg_local_session *s, const char *sql, msg_err *err);
/** Set s->newest and s->oldest. SQLite lists what is compiled first or last, so that what stands
 *  together stays together until the kept ones change. */
void msg_local_find_kept(msg_local_session *s);
/** Reset (clearing bindings) and give back. NULL allowed. */
void msg_local_done(msg_local_session *s, sqlite3_stmt *stmt);
/** Step: MSG_OK with *row. Errors: as msg_local_fail. */
int msg_local_step(msg_local_session *s, sqlite3_stmt *stmt, bool *row, msg_err *err);
/** Step a statement that gives no row, and give it back whatever happens. */
int msg_local_run(msg_local_session *s, sqlite3_stmt *stmt, msg_err *err);
/** msg_local_fail without a session. `place`: file or schema, for the text. */
int msg_local_error(sqlite3 *db, const char *schema, const char *place, int sqlite_rc,
                    const char *what, msg_err *err);
/** Locks, and a file that needs a writer before it can be read, pass by. */
bool msg_local_passes(int sqlite_rc);
/** Map the connection's error: NOMEM, INTERRUPTED, BUSY (BUSY_SNAPSHOT: text with the cure; retry
 * false), READONLY, IO (FULL), CORRUPT, AUTH, TOOBIG, else BACKEND; err->native is the extended
 * code. `what` begins the text: "send", "claim", ... */
int msg_local_fail(msg_local_session *s, int sqlite_rc, const char *what, msg_err *err);

/* ---- binding ---- */
int msg_local_bind_text(sqlite3_stmt *stmt, int i,
                        const char *s); /* NULL binds NULL; SQLITE_STATIC */
int msg_local_bind_oid(sqlite3_stmt *stmt, int i, const msg_oid *id,
                       char hex[MSG_OID_HEX + 1]); /* hex: storage until reset */
int msg_local_bind_value(sqlite3_stmt *stmt, int i, const msg_value *v);
/** Copies a value as text. It returns NULL for SQL's NULL and for a null pointer. */
static inline char *msg_local_dup(sqlite3_value *v, bool *nomem) {
  if (!v || sqlite3_value_type(v) == SQLITE_NULL)
    return NULL;
  char *copy = msg_strdup((const char *)sqlite3_value_text(v));
  *nomem |= !copy;
  return copy;
}
#define msg_local_column_dup(stmt, i, nomem) msg_local_dup(sqlite3_column_value(stmt, i), nomem)
/** Borrow a column's value until the next step. Errors: MSG_NOMEM. */
int msg_local_value(sqlite3_value *column, msg_value *out, msg_err *err);

/* ---- reading ---- */
/** Look for a table in the schema as the connection last read it. This runs no statement. */
int msg_local_has_table(msg_local_session *s, const char *name, bool *out, msg_err *err);
/** For reading verbs: *exists false when the schema holds no store (then there is nothing to read).
 * Always asks: the host may have rolled the schema back. */
int msg_local_readable(msg_local_session *s, bool *exists, msg_err *err);
/** What is there? By a kept statement. Errors: as msg_schema_judge. */
int msg_local_schema_state(msg_local_session *s, enum msg_schema_state *out, msg_err *err);
/** Runs once or more: each run starts anew (drops what an earlier one gathered) and gives every
 * statement back. */
typedef int (*msg_local_work)(msg_local_session *s, void *arg, msg_err *err);
/** The host asks to stop. */
bool msg_local_interrupted(const msg_local_session *s);

/* ---- writing ---- */
/** Run `work` as one atomic write: makes the schema if missing. `many`: more than one statement, or
 * one that does not write at once: wrapped in a savepoint where SQLite allows one, and the write
 * lock is taken first (never read-then-upgrade). On failure nothing of it stays (where a savepoint
 * was refused because a host statement is writing, the error aborts that statement). A plain BUSY
 * is retried in interruptible slices of at most 50 ms up to busy_timeout_ms while sqlite3_txn_state
 * was NONE; BUSY_SNAPSHOT at state NONE is retried likewise. A vanished schema (rolled back) is
 * made again, once. Its commit wakes the waiters of all processes (signal.h). */
int msg_local_write(msg_local_session *s, const char *what, bool many, msg_local_work work,
                    void *arg, msg_err *err);
/** The same for a frequent write that ends nobody's wait. It wakes the waiters only if `work` sets
 *  s->signal_due, as every change of a message's state in lifecycle/move.c does. */
int msg_local_quiet_write(msg_local_session *s, const char *what, bool many, msg_local_work work,
                          void *arg, msg_err *err);
/** Call this inside a write, before it changes a member of a set or a job that waits for one. The
 *  waiting jobs are then decided when the transaction ends. Errors: MSG_UNSUPPORTED if the
 *  connection runs no triggers. */
int msg_local_will_change_sets(msg_local_session *s, msg_err *err);
/** Call `create`, which may create an index, such that the write can still be undone. */
int msg_local_create(msg_local_session *s, int (*create)(msg_local_session *, msg_err *),
                     msg_err *err);
/** Does the same for the statement `sql`, unless its table exists. */
int msg_local_create_table(msg_local_session *s, const char *name, const char *sql, msg_err *err);
/** Run several statements that are not kept. Each "@" is the schema, and `what` names the work. */
int msg_local_script(msg_local_session *s, const char *script, const char *what, msg_err *err);
/** Does what is read now stay as it is until the host's transaction or writing statement ends? Then
 * the write lock must come before the first read. */
bool msg_local_pinned(msg_local_session *s);
/** For verbs that read before they write: inside BEGIN take the write lock now. Nothing in
 * autocommit. */
int msg_local_lock(msg_local_session *s, const char *what, msg_err *err);
/** This is msg_local_quiet_write without waiting for a lock. */
int msg_local_try_write(msg_local_session *s, const char *what, bool many, msg_local_work work,
                        void *arg, msg_err *err);

/* ---- rights.c ---- */
/** Call this before a send does more than insert a message and its row in msg_store_ready. It runs
 *  msg_local_rights if that was deferred. */
int msg_local_require_rights(msg_local_session *s, msg_err *err);
/** Asks about the tables of first use that `sql` names, which may be newer than the last
 *  msg_local_rights. msg_local_stmt does this for each statement. The errors are the same. */
int msg_local_check_compiled(msg_local_session *s, const char *sql, msg_err *err);
/** Fails with MSG_AUTH if the host's authorizer has made SQLite compile the INSERT to nothing. */
int msg_local_check_insert(sqlite3_stmt *insert, const char *table, msg_err *err);

/* ---- sweep.c ---- */
/** Promote, return, bury or remove at most 256 rows that are due at `now` (all queues): delays
 * over, leases over, owners' processes gone, lives over, keys forgotten. Looks first, with indexes
 * only; writes only if something is due: in autocommit a write of its own; inside BEGIN only if the
 * transaction holds the write lock already, else it does nothing. Looks at most once in 5 ms (and
 * so that it takes a fifth of the time) unless `force`; only then it waits for a lock. So a verb
 * that came back with less than it may have must force a look before it says so. A store that is
 * locked or read-only is no error. *backlog: due rows stayed behind. s->swept: rows it moved. */
int msg_local_sweep(msg_local_session *s, int64_t now_ms, bool force, bool *backlog, msg_err *err);
/** Is anything due that a sweep would move? Reads only; looks at owners' processes. */
int msg_local_sweep_due(msg_local_session *s, int64_t now_ms, bool *due, msg_err *err);

/* ---- row.c ---- */
/* This is a column of the claim of msg_store_message AS m, or NULL. A READY job above the last
 * claimed seq needs no lookup, which saves about a seventh of a scan of a backlog.
 *
 * Each use finds that seq once for each run of its statement, when it first needs it. So it may
 * show a job that was claimed since then as ready, and two uses may disagree. A condition that
 * requires a claim must use MSG_LOCAL_CLAIM, or the job could be neither ready nor claimed. */
#define MSG_LOCAL_HELD(column)                                                                     \
  "CASE WHEN m.state = 6 OR (m.state = 1 AND m.seq <= (SELECT max(seq) FROM @.msg_store_claim))"   \
  " THEN " MSG_LOCAL_CLAIM(column, "m.seq") " END"
/* A message's own max_attempts is in the upper half of `redriven`. */
#define MSG_LOCAL_MAX_ATTEMPTS "redriven >> 32"
/* This lists the columns of a row after its seq, with the fields that need each. */
#define MSG_LOCAL_ROW(X, lease, attempts)                                                          \
  X(ID, F(ID), "id")                                                                               \
  X(TOPIC, F(TOPIC) | F(PROCESSED_BY), "topic")                                                    \
  X(STATE, OF_STATE, "state")                                                                      \
  X(PRIORITY, F(PRIORITY) | F(PROCESSED_BY), "priority")                                           \
  X(DELIVER_AT, OF_STATE | F(DELIVER_AT), "deliver_at")                                            \
  X(LEASE, OF_STATE, lease)                                                                        \
  X(DELETE_AT, OF_STATE | F(DELETE_AT), "delete_at")                                               \
  X(ATTEMPTS, F(ATTEMPTS), attempts)                                                               \
  X(GRP, F(GROUP), "grp")                                                                          \
  X(SENDER, F(SENDER) | F(PROCESSED_BY), "sender")                                                 \
  X(SENDER_HOST, F(SENDER_HOST), "sender_host")                                                    \
  X(EXCLUSIVE, F(EXCLUSIVE), "exclusive")                                                          \
  X(TIMESTAMP, F(TIMESTAMP), "timestamp")                                                          \
  X(TTL, F(TTL), "ttl")                                                                            \
  X(TIMING_OUT, F(TTL) | F(TIMING_OUT), "timing_out")                                              \
  X(DELETE_AFTER, F(DELETE_AFTER_PROCESSING) | F(DELETE_AFTER_PROCESSING_TIME), "delete_after")    \
  X(IN_ANSWER_TO, F(IN_ANSWER_TO), "in_answer_to")                                                 \
  X(RECIPIENTS, F(RECIPIENTS),                                                                     \
    "CASE WHEN recipients IS NOT NULL THEN"                                                        \
    " (SELECT group_concat(value, char(10)) FROM json_each(recipients)) END")                      \
  X(MSG, F(MSG), "msg")                                                                            \
  X(VALUE, F(VALUE), "value")                                                                      \
  X(JSON, F(VALUE), "json")                                                                        \
  X(MAP, F(MAP), "map")                                                                            \
  X(ADDITIONAL, F(ADDITIONAL), "additional")                                                       \
  X(KEY, F(KEY), "key")                                                                            \
  X(REASON, F(REASON), "reason")                                                                   \
  X(MAX_ATTEMPTS, MSG_FIELDS_OTHER, MSG_LOCAL_MAX_ATTEMPTS)                                        \
  X(IN_SETS, MSG_FIELDS_OTHER, MSG_LOCAL_IN_SETS)
#define MSG_LOCAL_HELD_ROW(X)                                                                      \
  MSG_LOCAL_ROW(X, MSG_LOCAL_HELD("lease"), "coalesce(" MSG_LOCAL_HELD("attempts") ", attempts)")
#define MSG_LOCAL_ROW_SQL(name, fields, sql) ", " sql
/** Columns of msg_store_message in the order msg_local_read_row expects; use as "SELECT "
 * MSG_LOCAL_COLUMNS " FROM @.msg_store_message AS m ...". */
#define MSG_LOCAL_COLUMNS "seq" MSG_LOCAL_HELD_ROW(MSG_LOCAL_ROW_SQL)
/** The same of a message that nobody holds. */
#define MSG_LOCAL_FREE_COLUMNS "seq" MSG_LOCAL_ROW(MSG_LOCAL_ROW_SQL, "NULL", "attempts")
/** Appends "SELECT" and those of MSG_LOCAL_COLUMNS that remain if these fields are unused. */
void msg_local_select_row(msg_str *sql, unsigned unused);

/* A row has these facts besides its message. They are 0 if their fields are unused. */
typedef struct msg_local_row_facts {
  int stored_state;
  int64_t lease;
  bool in_sets; /* The message has part_of or wait_for, which msg_local_read_row leaves NULL. */
} msg_local_row_facts;
/** Read one row (statement positioned on it) into *out, which it initialises. state is as shown at
 * `now`: ready when its delay is over, expired when delete_at <= now and not claimed; processed_by
 * stays NULL, and so does what its lease says (lease.h). Errors: MSG_NOMEM; MSG_CORRUPT a stored id
 * or state that cannot be. */
int msg_local_read_fields(sqlite3_stmt *stmt, unsigned unused, int64_t now_ms, msg_message *out,
                          msg_local_row_facts *facts, msg_err *err);
static inline int msg_local_read_row(sqlite3_stmt *stmt, int64_t now_ms, msg_message *out,
                                     msg_err *err) {
  return msg_local_read_fields(stmt, 0, now_ms, out, &(msg_local_row_facts){}, err);
}

/** The same for what a brief claim (store/types.h) shows of a
 * READY message. Its topic is borrowed from `topic`, and its sender from `list`. */
#define MSG_LOCAL_BRIEF_COLUMNS                                                                    \
  "seq, id, priority, deliver_at, attempts, grp, timestamp, ttl, timing_out, delete_after, msg,"   \
  " value, json, key, " MSG_LOCAL_MAX_ATTEMPTS ", 0, sender"
int msg_local_read_brief(sqlite3_stmt *stmt, char *topic, msg_list *list, msg_message *out,
                         msg_err *err);

#endif
