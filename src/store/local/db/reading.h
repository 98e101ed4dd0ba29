/* reading.h - what the reading verbs share: one snapshot a verb, the listeners of a queue, who
 * is alive. Private to store/local. Everything runs on the session's thread. */
#ifndef MSG_LOCAL_READING_H
#define MSG_LOCAL_READING_H

#include "base/texts.h"
#include "store/local/db/local.h"

/** Run `work` on one snapshot of the store. A schema without a store: MSG_OK and `work` is not run.
 *  BUSY is tried again in interruptible slices of at most 50 ms up to busy_timeout_ms while no
 *  transaction of the host is open. `what` begins error texts.
 *  Errors: of work; MSG_INTERRUPTED. */
int msg_local_read(msg_local_session *s, const char *what, msg_local_work work, void *arg,
                   msg_err *err);

/** Is there a store to read? Waits for locks as msg_local_read does. */
int msg_local_exists(msg_local_session *s, const char *what, bool *exists, msg_err *err);

/** Step `stmt` and count it done: MSG_NOTFOUND when there is no row. */
int msg_local_row(msg_local_session *s, sqlite3_stmt *stmt, msg_err *err);
/** Does the same after starting the statement again with `seq` as its parameter. */
int msg_local_row_at(msg_local_session *s, sqlite3_stmt *stmt, int64_t seq, msg_err *err);
/** Compiles a text that the session does not keep, and clears it. Use msg_local_done after it. */
int msg_local_prepare(msg_local_session *s, msg_str *sql, sqlite3_stmt **out, msg_err *err);

/** A statement as msg_local_stmt gives it, with its parameters 1.. bound as `types` says, one
 *  letter each: t text (NULL allowed), i int64_t, d msg_oid *. Texts are borrowed until the
 *  statement is given back.
 *  Errors: as msg_local_stmt; then *out is NULL. */
int msg_local_bound(msg_local_session *s, const char *sql, sqlite3_stmt **out, msg_err *err,
                    const char *types, ...);
/** Binds the parameters of any statement in that way. */
int msg_local_bind(msg_local_session *s, sqlite3_stmt *stmt, msg_err *err, const char *types, ...);
/** The same for a statement without rows, run. *changed (may be NULL): rows it changed. */
int msg_local_exec(msg_local_session *s, const char *sql, int64_t *changed, msg_err *err,
                   const char *types, ...);
/** Does msg_local_bound and msg_local_row. Call msg_local_done also after a failure. */
int msg_local_first(msg_local_session *s, const char *sql, sqlite3_stmt **out, msg_err *err,
                    const char *types, ...);
/** Tells whether a query has a row, and reads the number in its first one. Without a row, and after
 *  an error, the results are false and 0. The macros ask for only one of the two. */
int msg_local_scalar(msg_local_session *s, const char *sql, bool *found, int64_t *number,
                     msg_err *err, const char *types, ...);
#define msg_local_number(s, sql, out, ...)  msg_local_scalar(s, sql, &(bool){}, out, __VA_ARGS__)
#define msg_local_any(s, sql, out, ...)     msg_local_scalar(s, sql, out, &(int64_t){}, __VA_ARGS__)
#define msg_local_has_row(s, sql, out, err) msg_local_any(s, sql, out, err, "")

/* ---- listeners ---- */
/** Of one node, or (NULL) of the whole queue. *out: empty before; the caller's, also after a
 *  failure. */
int msg_local_audience_load(msg_local_session *s, const char *node, msg_local_audience *out,
                            msg_err *err);
/** Does the same, but reuses the session's last result if the table still agrees with it, so that
 *  no pattern is compiled again. Give *out back, also after a failure. */
int msg_local_audience_take(msg_local_session *s, const char *node, msg_local_audience *out,
                            msg_err *err);
void msg_local_audience_give(msg_local_session *s, const char *node, const msg_local_audience *l);
/** Append the nodes of the queue that have marks and listen to nothing: said to have seen something
 *  elsewhere, or listeners once. Their pattern matches no topic. */
int msg_local_audience_add_strangers(msg_local_session *s, msg_local_audience *out, msg_err *err);

/* ---- statements ---- */
/* They must not depend on the statistics of an ANALYZE, which may have met a table that was nearly
 * empty: then SQLite scans it later. So every index is named, and a message whose number another
 * table gives is read by a scalar subquery of its own, which always seeks; a join may scan, and so
 * may EXISTS, which newer versions make a join. Nothing names the way by a range of numbers. */
/* SQL: somebody has not taken the direct message `seq` yet. */
#define MSG_LOCAL_WAITING(seq)                                                                     \
  "EXISTS (SELECT 1 FROM @.msg_store_lane AS l INDEXED BY msg_store_lane_seq WHERE l.seq = " seq ")"

/* ---- floor.c ---- */
/* SQL: a floor of the node has passed message m. A pattern that began to listen after the
 * message says nothing of it. */
#define MSG_LOCAL_PASSED(queue, node)                                                              \
  "EXISTS (SELECT 1 FROM @.msg_store_floor AS f CROSS JOIN @.msg_store_listener AS l"              \
  " ON l.queue = f.queue AND l.node = f.node AND l.pattern = f.pattern"                            \
  " WHERE f.queue = " #queue " AND f.node = " #node " AND f.topic = m.topic"                       \
  " AND f.priority = m.priority AND f.floor >= m.seq AND l.start < m.seq)"
/** Move the floors of `node` over what is done with and drop the marks below them. Inside a
 *  msg_local_write. *left (may be NULL): marks that stay. */
int msg_local_compact(msg_local_session *s, const char *node, int64_t now_ms, int64_t *left,
                      msg_err *err);
/** Record the receipt of the first *count messages of a non-empty list by one write to a floor, in
 *  place of a mark each. *count is 0 unless they are the next broadcasts above that floor. Call it
 *  inside a msg_local_write. */
int msg_local_advance_floor(msg_local_session *s, const char *node, const msg_list *list,
                            int64_t now_ms, size_t *count, msg_err *err);
/** Reads a subscription's stored floor for one topic and priority, or 0 if it has none. */
int msg_local_stored_floor(msg_local_session *s, const msg_local_listener *l, const char *topic,
                           int64_t priority, int64_t *out, msg_err *err);
/** Replaces a pattern's floors by marks, so that no other pattern repeats what the node has
 *  received. Call it inside a msg_local_write, before the pattern's listener is deleted. */
int msg_local_forget_pattern(msg_local_session *s, const char *node, const char *pattern,
                             msg_err *err);
/** Every listener, floor and mark of a node. Inside a msg_local_write. */
int msg_local_forget_node(msg_local_session *s, const char *node, msg_err *err);

/* ---- processed.c ---- */
/* Who has taken a message: kept over the rows of one browse. Zeroed at first. */
typedef struct msg_local_takers {
  bool bare; /* only the state is wanted */
  bool loaded;
  msg_local_audience listeners;
  struct msg_local_floors **floors; /* by hash of topic and priority */
} msg_local_takers;
void msg_local_takers_clear(msg_local_takers *t);
/** Fill processed_by of *m (unless bare), and its state where recipients decide it. stored: its
 *  code in the table. */
int msg_local_takers_fill(msg_local_session *s, msg_local_takers *t, int stored, msg_message *m,
                          msg_err *err);

/* ---- presence.c ---- */
/** Participants of the queue that are alive now, sorted. *out: empty before; the caller's, also
 *  after a failure. */
int msg_local_alive_nodes(msg_local_session *s, msg_texts *out, msg_err *err);
bool msg_local_names_have(const msg_texts *l, const char *name);

#endif
