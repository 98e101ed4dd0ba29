/* unseen.c - what a node may be handed now: broadcasts above its floors, directs in its lane.
 *
 * First only keys are gathered (bounded), then the rows of the first max of them are read. */
#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "store/local/db/horizon.h"
#include "store/local/db/reading.h"
#include "store/local/db/reset.h"
#include "store/local/delivery/firsts.h"
#include "store/local/delivery/lane.h"

/* Visiting a topic costs about as much as passing over so many rows, or testing so many. */
enum { SKIPS_PER_TOPIC = 8, TESTS_PER_TOPIC = 4 };

#define LIVE "@.msg_store_message AS m INDEXED BY msg_store_message_live"

/* Topics with something visible, by a loose scan of the live index: one seek a topic. */
static const char sql_live_topics[] =
    "WITH RECURSIVE t(x) AS ("
    "SELECT (SELECT topic FROM " LIVE " WHERE state = 8 AND queue = ?1 AND topic >= ?2"
    " ORDER BY topic LIMIT 1)"
    " UNION ALL SELECT (SELECT topic FROM " LIVE
    " WHERE state = 8 AND queue = ?1 AND topic > t.x ORDER BY topic LIMIT 1) FROM t WHERE t.x IS "
    "NOT NULL)"
    " SELECT x FROM t WHERE x IS NOT NULL";

/* Of one topic for one pattern: what its floors have not passed, nor the node has seen.
 * ?8 is true if the node has no other pattern whose floors could have passed a message. */
#define LEFT_OF(priority)                                                                          \
  " AND m.seq > max(?5, coalesce((SELECT f.floor FROM @.msg_store_floor AS f WHERE f.queue = ?1"   \
  " AND f.node = ?3 AND f.topic = ?2 AND f.priority = " priority " AND f.pattern = ?4), 0))"       \
  " AND m.sender <> ?3 AND (m.delete_at IS NULL OR m.delete_at > ?6)"                              \
  " AND NOT EXISTS (SELECT 1 FROM @.msg_store_seen AS s WHERE s.queue = ?1 AND s.node = ?3"        \
  " AND s.seq = m.seq) AND (?8 OR NOT " MSG_LOCAL_PASSED(?1, ?3) ")"

/* Priority by priority (loose scan again), */
static const char sql_priorities[] =
    "WITH RECURSIVE p(x) AS ("
    "SELECT (SELECT priority FROM " LIVE " WHERE state = 8 AND queue = ?1 AND topic = ?2"
    " ORDER BY priority LIMIT 1)"
    " UNION ALL SELECT (SELECT priority FROM " LIVE " WHERE state = 8 AND queue = ?1"
    " AND topic = ?2 AND priority > p.x ORDER BY priority LIMIT 1) FROM p WHERE p.x IS NOT NULL)"
    " SELECT x FROM p WHERE x IS NOT NULL";
/* each from its floor on. (A join might build a filter of all its rows first.) */
static const char sql_broadcasts[] =
    "SELECT m.priority, m.deliver_at, m.seq FROM " LIVE
    " WHERE m.state = 8 AND m.queue = ?1 AND m.topic = ?2 AND m.priority = ?9"
    " AND m.moved IS NULL" LEFT_OF("?9") " ORDER BY m.seq LIMIT ?7";
/* Those which are not in their place by number. Few: sent or changed with another time. */
static const char sql_moved[] =
    "SELECT m.priority, m.deliver_at, m.seq FROM @.msg_store_message AS m INDEXED BY"
    " msg_store_message_moved WHERE m.moved IS NOT NULL AND m.state = 8 AND m.queue = ?1"
    " AND m.topic = ?2" LEFT_OF("m.priority") " ORDER BY m.priority, m.deliver_at, m.seq LIMIT ?7";

/* The broadcast with the number ?3, if it is delivered before (?5, ?6). The last column tells
 * whether the node has yet to receive it. */
static const char sql_since[] =
    "SELECT m.priority, m.deliver_at, m.seq, m.topic, m.sender <> ?2"
    " AND (m.delete_at IS NULL OR m.delete_at > ?4)"
    " AND NOT EXISTS (SELECT 1 FROM @.msg_store_seen AS s WHERE s.queue = ?1 AND s.node = ?2"
    " AND s.seq = m.seq) AND NOT " MSG_LOCAL_PASSED(?1, ?2)
    " FROM @.msg_store_message AS m WHERE m.seq = ?3"
    " AND (m.priority, m.deliver_at) < (?5, ?6) AND m.state = 8 AND m.queue = ?1";
static const char sql_last[] = "SELECT " MSG_LOCAL_LAST_SEQ ", store_id FROM @.msg_store";

/* Those in the node's lane, and those of others to everybody, whatever it listens to. */
static const char sql_answers[] =
    "SELECT m.priority, m.deliver_at, m.seq, m.topic FROM @.msg_store_message AS m"
    " INDEXED BY msg_store_message_answer WHERE m.in_answer_to = ?4 AND m.queue = ?1"
    " AND (m.delete_at IS NULL OR m.delete_at > ?3) AND CASE m.state"
    " WHEN 9 THEN (SELECT 1 FROM @.msg_store_lane AS l WHERE l.queue = ?1 AND l.node = ?2"
    " AND l.exclusive = 0 AND l.priority = m.priority AND l.deliver_at = m.deliver_at"
    " AND l.seq = m.seq)"
    " WHEN 8 THEN m.sender <> ?2"
    " AND NOT EXISTS (SELECT 1 FROM @.msg_store_seen AS s WHERE s.queue = ?1 AND s.node = ?2"
    " AND s.seq = m.seq) AND NOT " MSG_LOCAL_PASSED(?1, ?2) " END";

static const char sql_row[] =
    "SELECT " MSG_LOCAL_FREE_COLUMNS " FROM @.msg_store_message AS m WHERE m.seq = ?1";

/* How often one call sweeps for more (256 rows each). */
#define ROUNDS_MAX 16

struct look {
  const msg_actor *actor;
  const msg_unseen *u;
  int64_t now_ms;
  msg_list *out;
  size_t before;    /* out->n before the call */
  bool committed;   /* the snapshot holds nothing that may be rolled back */
  int64_t unread;   /* No broadcast with a lower number is new. It is 0 if that is unknown. */
  int64_t topics;   /* This counts the topics that look_each has visited. */
  bool only_one;    /* The node has a single subscription. */
  int64_t horizon;  /* no broadcast up to this number is new; -1: unknown */
  bool needs_sweep; /* See find_due. */
  msg_local_firsts first;
};

static int push_row(struct look *k, sqlite3_stmt *stmt, bool *wanted, msg_err *err) {
  msg_rank c = msg_local_first_read(stmt);
  return msg_local_firsts_add(&k->first, &c, wanted, err);
}

/* ---- broadcasts, topic by topic ---- */

/* A statement on one topic for one pattern. */
static int bind_topic(msg_local_session *s, const char *sql, const struct look *k,
                      const msg_local_listener *l, const char *topic, sqlite3_stmt **out,
                      msg_err *err) {
  int64_t limit = k->u->max > INT32_MAX ? INT32_MAX : (int64_t)k->u->max;
  return msg_local_bound(s, sql, out, err, "ttttiiii", s->queue, topic, k->actor->node, l->pattern,
                         l->start > k->horizon ? l->start : k->horizon, k->now_ms, limit,
                         (int64_t)k->only_one);
}

static int push_rows(msg_local_session *s, struct look *k, sqlite3_stmt *stmt, bool by_seq,
                     bool *wanted, msg_err *err) {
  int rc = MSG_OK;
  while (rc == MSG_OK && *wanted && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    int64_t lowest = by_seq ? sqlite3_column_int64(stmt, 2) : 0;
    k->unread = lowest < k->unread ? lowest : k->unread;
    rc = push_row(k, stmt, wanted, err);
  }
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int look_moved(msg_local_session *s, struct look *k, const msg_local_listener *l,
                      const char *topic, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  bool wanted = true;
  int rc = bind_topic(s, sql_moved, k, l, topic, &stmt, err);
  if (rc == MSG_OK)
    rc = push_rows(s, k, stmt, false, &wanted, err);
  msg_local_done(s, stmt);
  return rc;
}

static int look_in_order(msg_local_session *s, struct look *k, const msg_local_listener *l,
                         const char *topic, msg_err *err) {
  sqlite3_stmt *priorities = NULL, *stmt = NULL;
  bool wanted = true;
  int rc = msg_local_bound(s, sql_priorities, &priorities, err, "tt", s->queue, topic);
  if (rc == MSG_OK)
    rc = bind_topic(s, sql_broadcasts, k, l, topic, &stmt, err);
  while (rc == MSG_OK && (rc = msg_local_row(s, priorities, err)) == MSG_OK) {
    if (!wanted) {
      k->unread = 0; /* The remaining priorities may have older broadcasts. */
      break;
    }
    sqlite3_bind_int64(stmt, 9, sqlite3_column_int64(priorities, 0));
    rc = push_rows(s, k, stmt, true, &wanted, err);
    sqlite3_reset(stmt);
  }
  msg_local_done(s, stmt);
  msg_local_done(s, priorities);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int look_topic(msg_local_session *s, struct look *k, const msg_local_listener *l,
                      const char *topic, msg_err *err) {
  int rc = look_moved(s, k, l, topic, err);
  return rc == MSG_OK ? look_in_order(s, k, l, topic, err) : rc;
}

static bool is_exact(const msg_local_listener *l) {
  return l->compiled && msg_pattern_kind_of(l->compiled) == MSG_PATTERN_EXACT;
}

static int look_matching(msg_local_session *s, struct look *k, const msg_local_listener *l,
                         msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  size_t prefix = l->compiled ? msg_pattern_prefix(l->compiled) : 0;
  int rc = msg_local_bound(s, sql_live_topics, &stmt, err, "t", s->queue);
  if (rc == MSG_OK &&
      sqlite3_bind_text(stmt, 2, l->pattern, (int)prefix, SQLITE_STATIC) != SQLITE_OK)
    rc = msg_err_nomem(err);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    k->topics++;
    if (!topic)
      rc = msg_err_nomem(err);
    else if (strncmp(topic, l->pattern, prefix) != 0)
      break;
    else if (msg_local_listener_match(l, topic))
      rc = look_topic(s, k, l, topic, err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- broadcasts, by number ---- */

/* Is it for one of the node's patterns that are looked for? */
static bool heard(const msg_local_audience *mine, const char *topic, int64_t seq) {
  for (size_t i = 0; i < mine->n; i++)
    if (mine->at[i].start < seq && msg_local_listener_match(&mine->at[i], topic))
      return true;
  return false;
}

static int push_heard(struct look *k, const msg_local_audience *mine, sqlite3_stmt *stmt,
                      int64_t *tests_left, msg_err *err) {
  const int64_t seq = sqlite3_column_int64(stmt, 2);
  const char *topic = (const char *)sqlite3_column_text(stmt, 3);
  bool wanted;
  if (!topic)
    return msg_err_nomem(err);
  if (!sqlite3_column_int(stmt, 4) || !heard(mine, topic, seq))
    return --*tests_left < 0 ? MSG_TOOBIG : MSG_OK;
  k->unread = seq < k->unread ? seq : k->unread;
  return push_row(k, stmt, &wanted, err);
}

/* Reads the broadcasts above the horizon. After so many of no use that look_each is cheaper, this
 * gives up with MSG_TOOBIG. */
static int look_since(msg_local_session *s, struct look *k, const msg_local_audience *mine,
                      int64_t last, msg_err *err) {
  int64_t tests_left = TESTS_PER_TOPIC * k->topics;
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql_since, &stmt, err, "ttiiii", s->queue, k->actor->node, k->horizon,
                           k->now_ms, INT64_MAX, INT64_MAX);
  for (int64_t seq = k->horizon + 1; rc == MSG_OK && seq <= last; seq++) {
    sqlite3_bind_int64(stmt, 3, seq);
    if ((rc = msg_local_row(s, stmt, err)) == MSG_OK)
      rc = push_heard(k, mine, stmt, &tests_left, err);
    if (k->unread > seq)
      k->horizon = seq;
    sqlite3_reset(stmt);
    if (rc == MSG_NOTFOUND) {
      rc = MSG_OK;
    } else if (k->first.full) {
      const msg_rank *worst = &k->first.at[k->first.max - 1];
      sqlite3_bind_int64(stmt, 5, worst->priority);
      sqlite3_bind_int64(stmt, 6, worst->deliver_at_ms);
    }
  }
  msg_local_done(s, stmt);
  return rc;
}

/* ---- broadcasts ---- */

/* *out is 0 if the last seq is unknown. *store becomes a hash of the store id. */
static int last_seq(msg_local_session *s, int64_t *out, int64_t *store, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_first(s, sql_last, &stmt, err, "");
  const char *id = rc == MSG_OK ? (const char *)sqlite3_column_text(stmt, 1) : NULL;
  *out = id ? sqlite3_column_int64(stmt, 0) : 0;
  *store = id ? (int64_t)msg_hash_text(MSG_HASH_INIT, id) : 0;
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int look_each(msg_local_session *s, struct look *k, const msg_local_audience *mine,
                     msg_err *err) {
  int rc = MSG_OK;
  k->topics = (int64_t)mine->n;
  for (size_t i = 0; rc == MSG_OK && i < mine->n; i++) {
    const msg_local_listener *l = &mine->at[i];
    rc = is_exact(l) ? look_topic(s, k, l, l->pattern, err) : look_matching(s, k, l, err);
  }
  return rc;
}

/* As look_each, but from the horizon on where that is known and near. */
static int look_beyond(msg_local_session *s, struct look *k, const msg_local_audience *mine,
                       msg_err *err) {
  const char *only = k->u->pattern ? msg_pattern_text(k->u->pattern) : "";
  int64_t starts, last;
  int rc = last_seq(s, &last, &starts, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; i < mine->n; i++)
    if (mine->at[i].start < 0)
      starts = (int64_t)((uint64_t)starts + (uint64_t)mine->at[i].start);
  int64_t horizon = msg_local_horizon_get(s, k->actor->node, only, starts, &k->topics);
  k->horizon = last > 0 && last >= horizon ? horizon : -1;
  k->unread = last + 1;
  bool near = k->horizon >= 0 && last - horizon <= SKIPS_PER_TOPIC * k->topics;
  if (!near || (rc = look_since(s, k, mine, last, err)) == MSG_TOOBIG)
    rc = look_each(s, k, mine, err);
  if (rc == MSG_OK && k->committed)
    msg_local_horizon_set(s, k->actor->node, only, starts,
                          k->unread > k->horizon ? k->unread - 1 : k->horizon, k->topics);
  return rc;
}

/* An await with a pattern needs only that one of the node's subscriptions. */
static int look_for_pattern(msg_local_session *s, struct look *k, msg_err *err) {
  static const char sql[] =
      "SELECT start, (SELECT 1 FROM @.msg_store_listener WHERE queue = ?1 AND node = ?2"
      " AND pattern <> ?3) FROM @.msg_store_listener WHERE queue = ?1 AND node = ?2"
      " AND pattern = ?3";
  msg_local_listener l = {.pattern = (char *)msg_pattern_text(k->u->pattern),
                          .compiled = (msg_pattern *)k->u->pattern};
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_first(s, sql, &stmt, err, "ttt", s->queue, k->actor->node, l.pattern);
  if (rc == MSG_OK) {
    l.start = sqlite3_column_int64(stmt, 0);
    k->only_one = !sqlite3_column_int(stmt, 1);
  }
  msg_local_done(s, stmt);
  if (rc != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  return look_beyond(s, k, &(msg_local_audience){.at = &l, .n = 1}, err);
}

static int look_broadcasts(msg_local_session *s, struct look *k, msg_err *err) {
  if (k->u->pattern)
    return look_for_pattern(s, k, err);
  msg_local_audience mine;
  int rc = msg_local_audience_take(s, k->actor->node, &mine, err);
  k->only_one = mine.n == 1;
  if (rc == MSG_OK && mine.n > 0)
    rc = look_beyond(s, k, &mine, err);
  msg_local_audience_give(s, k->actor->node, &mine);
  return rc;
}

/* ---- directs ---- */

static bool reserved(const msg_unseen *u, const char *in_answer_to) {
  msg_oid id;
  if (u->reserved_count == 0 || !in_answer_to || !msg_oid_parse(in_answer_to, &id))
    return false;
  return msg_oid_index(u->reserved, u->reserved_count, &id) < u->reserved_count;
}

static int look_answers(msg_local_session *s, struct look *k, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql_answers, &stmt, err, "ttid", s->queue, k->actor->node, k->now_ms,
                           k->u->answers_to);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    bool ignored; /* they come unsorted */
    rc = push_row(k, stmt, &ignored, err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int push_waiting(void *arg, const msg_local_waiting *row, bool *more, msg_err *err) {
  struct look *k = arg;
  if ((k->u->skips_answers && row->in_answer_to) || reserved(k->u, row->in_answer_to))
    return MSG_OK;
  return msg_local_firsts_add(&k->first, &row->first, more, err);
}

static int look_directs(msg_local_session *s, struct look *k, msg_err *err) {
  msg_local_lane lane = {.node = k->actor->node, .pattern = k->u->pattern, .now_ms = k->now_ms};
  return k->u->answers_to ? look_answers(s, k, err)
                          : msg_local_lane_walk(s, &lane, push_waiting, k, err);
}

/* ---- both ---- */

static int read_rows(msg_local_session *s, struct look *k, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = k->first.n ? msg_local_stmt(s, sql_row, &stmt, err) : MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < k->first.n; i++) {
    sqlite3_bind_int64(stmt, 1, k->first.at[i].seq);
    if ((rc = msg_local_row(s, stmt, err)) == MSG_OK) {
      msg_message *m = msg_list_add(k->out);
      rc = m ? msg_local_read_row(stmt, k->now_ms, m, err) : msg_err_nomem(err);
    }
    sqlite3_reset(stmt);
    if (rc == MSG_NOTFOUND)
      rc = MSG_OK;
  }
  msg_local_done(s, stmt);
  return rc;
}

static void forget(struct look *k) {
  msg_list_truncate(k->out, k->before);
}

/* Sets k->needs_sweep if a delayed message that the await may want is due. */
static int find_due(msg_local_session *s, struct look *k, msg_err *err) {
  static const char sql[] =
      "SELECT topic FROM @.msg_store_message INDEXED BY msg_store_message_delayed WHERE state = 4"
      " AND due <= ?1 AND NOT exclusive AND queue = ?2 AND (in_answer_to NOT NULL OR NOT ?3)";
  const msg_unseen *u = k->u;
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql, &stmt, err, "iti", k->now_ms, s->queue,
                           (int64_t)(u->answers_to != NULL));
  while (rc == MSG_OK && !k->needs_sweep && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    k->needs_sweep = !topic || !u->pattern || msg_pattern_match(u->pattern, topic);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int unseen_work(msg_local_session *s, void *arg, msg_err *err) {
  struct look *k = arg;
  forget(k);
  msg_local_firsts_clear(&k->first);
  k->needs_sweep = false;
  int rc = k->u->answers_to ? MSG_OK : look_broadcasts(s, k, err);
  if (rc == MSG_OK)
    rc = look_directs(s, k, err);
  if (rc != MSG_OK)
    return rc;
  msg_local_firsts_trim(&k->first);
  rc = read_rows(s, k, err);
  return rc == MSG_OK && !k->first.full ? find_due(s, k, err) : rc;
}

/* A delayed message that is due must not be slept through, so this sweep waits for the lock. */
static int read_on(msg_local_session *s, struct look *k, msg_err *err) {
  for (int round = 0; round < ROUNDS_MAX && k->needs_sweep; round++) {
    bool backlog;
    int rc = msg_local_sweep(s, k->now_ms, true, &backlog, err);
    if (rc != MSG_OK || (rc = msg_local_read(s, "await", unseen_work, k, err)) != MSG_OK ||
        !backlog)
      return rc;
  }
  return MSG_OK;
}

/* This sweep only cleans up, so it does not wait in the host's busy handler either. */
static int sweep_if_unlocked(msg_local_session *s, int64_t now_ms, msg_err *err) {
  const bool tries_only = s->tries_only, try_failed = s->try_failed;
  bool backlog;
  s->tries_only = !msg_local_blocks_writers(&s->base);
  int rc = msg_local_sweep(s, now_ms, false, &backlog, err);
  s->tries_only = tries_only;
  s->try_failed = try_failed;
  return rc;
}

int msg_local_unseen(msg_session *base, const msg_actor *actor, const msg_unseen *u, msg_list *out,
                     msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  struct look k = {
      .actor = actor, .u = u, .now_ms = msg_clock_now_ms(), .out = out, .before = out->n};
  k.first.max = u->max;
  int rc = sweep_if_unlocked(s, k.now_ms, err);
  k.committed = sqlite3_txn_state(s->db, s->schema_raw) == SQLITE_TXN_NONE;
  if (rc == MSG_OK)
    rc = msg_local_read(s, "await", unseen_work, &k, err);
  if (rc == MSG_OK)
    rc = read_on(s, &k, err);
  if (rc != MSG_OK)
    forget(&k);
  msg_local_firsts_clear(&k.first);
  return rc;
}
