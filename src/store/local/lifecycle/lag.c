/* A subscription's missed broadcasts are counted in its row of msg_store_floor that has an empty
 * topic. That row goes away with the subscription, and a sweep needs no new table for it. */
#include "store/local/lifecycle/lag.h"

#include <string.h>

#include "base/mem.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/counters.h"
#include "store/local/lifecycle/ended.h"
#include "store/matches.h"

/* Node ?2 of queue ?1 has taken the broadcast m. */
#define TAKEN                                                                                      \
  "(" MSG_LOCAL_PASSED(?1, ?2) " OR EXISTS (SELECT 1 FROM @.msg_store_seen AS s"                   \
  " WHERE s.queue = ?1 AND s.node = ?2 AND s.seq = m.seq))"

/* The match of one subscription, which is compiled when it is first needed. */
typedef struct filter {
  bool loaded;
  bool ended; /* Its node is unnamed and has ended, so it wants nothing. */
  msg_matches *matches;
  const msg_match *match;
} filter;

static int load_filter(msg_local_session *s, const msg_local_listener *l, filter *f, msg_err *err) {
  if (f->loaded)
    return MSG_OK;
  const char *what = s->what;
  int rc = msg_matches_read(&s->base, l->node, &f->matches, err);
  s->what = what;
  if (rc == MSG_OK)
    rc = msg_local_node_has_ended(s, l->node, &f->ended, err);
  f->match = msg_matches_find(f->matches, l->node, l->pattern);
  f->loaded = true;
  return rc;
}

static int is_wanted(msg_local_session *s, const filter *f, int64_t seq, bool *wanted,
                     msg_err *err) {
  static const char sql[] =
      "SELECT " MSG_LOCAL_FREE_COLUMNS " FROM @.msg_store_message AS m WHERE seq = ?1";
  *wanted = !f->ended;
  if (f->ended || !f->match)
    return MSG_OK;
  sqlite3_stmt *stmt = NULL;
  msg_message m = MSG_MESSAGE_INIT;
  int rc = msg_local_first(s, sql, &stmt, err, "i", seq);
  if (rc == MSG_OK)
    rc = msg_local_read_row(stmt, 0, &m, err);
  *wanted = rc == MSG_OK && msg_match_accepts(f->matches, f->match, &m);
  msg_local_done(s, stmt);
  msg_message_clear(&m);
  return rc;
}

/* ---- counting at expiry ---- */

/* Equal texts of a batch have equal pointers. */
typedef struct expiring {
  const char *queue, *topic, *sender;
  int64_t seq, priority;
  bool broadcast, taken;
  bool once; /* It is deleted after processing, so only one listener is meant to get it. */
} expiring;

typedef struct batch {
  expiring *at;
  size_t n, cap;
  msg_texts queues, names;
} batch;

static const char *intern(msg_texts *texts, sqlite3_stmt *stmt, int column) {
  const char *text = (const char *)sqlite3_column_text(stmt, column);
  return text ? msg_texts_keep(texts, text) : NULL;
}

static int load_batch(msg_local_session *s, int64_t delete_at_ms, int64_t seq, batch *b,
                      msg_err *err) {
  static const char sql[] =
      "SELECT queue, topic, sender, seq, priority, state = 8, delete_after IS NOT NULL"
      " FROM @.msg_store_message AS m INDEXED BY msg_store_message_expiry"
      " WHERE delete_at IS NOT NULL AND state <> 6 AND (delete_at, seq) <= (?1, ?2)"
      " AND (state <> 9 OR " MSG_LOCAL_WAITING("m.seq") ")";
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql, &stmt, err, "ii", delete_at_ms, seq);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    expiring m = {.queue = intern(&b->queues, stmt, 0),
                  .seq = sqlite3_column_int64(stmt, 3),
                  .priority = sqlite3_column_int64(stmt, 4),
                  .broadcast = sqlite3_column_int(stmt, 5),
                  .once = sqlite3_column_int(stmt, 6)};
    m.topic = intern(&b->names, stmt, 1);
    m.sender = intern(&b->names, stmt, 2);
    if (m.queue && m.topic && m.sender && msg_grow(&b->at, &b->cap, b->n + 1, sizeof m) == MSG_OK)
      b->at[b->n++] = m;
    else
      rc = msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int was_taken(msg_local_session *s, const char *node, int64_t seq, int64_t *taken,
                     msg_err *err) {
  static const char sql[] = "SELECT " TAKEN " FROM @.msg_store_message AS m WHERE m.seq = ?3";
  return msg_local_number(s, sql, taken, err, "tti", s->queue, node, seq);
}

/* A listener that keeps up costs one lookup per run of a topic, because its floor covers it. */
static int count_missed(msg_local_session *s, const msg_local_listener *l, filter *f, batch *b,
                        msg_tally *tally, msg_err *err) {
  static const char sql[] =
      "INSERT INTO @.msg_store_floor(queue, node, topic, priority, pattern, floor)"
      " VALUES(?1, ?2, '', 0, ?3, ?4) ON CONFLICT DO UPDATE SET floor = floor + ?4";
  const expiring *run = NULL;
  int64_t floor = 0, missed = 0;
  for (size_t i = 0; i < b->n; i++) {
    expiring *m = &b->at[i];
    if (!m->broadcast || m->queue != s->queue || m->seq <= l->start ||
        strcmp(m->sender, l->node) == 0 || !msg_local_listener_match(l, m->topic))
      continue;
    int rc = MSG_OK;
    if (!run || run->topic != m->topic || run->priority != m->priority)
      rc = msg_local_stored_floor(s, l, m->topic, m->priority, &floor, err);
    run = m;
    int64_t taken = m->seq <= floor;
    if (rc == MSG_OK && !taken)
      rc = was_taken(s, l->node, m->seq, &taken, err);
    bool wanted = false;
    if (rc == MSG_OK && !taken && (rc = load_filter(s, l, f, err)) == MSG_OK)
      rc = is_wanted(s, f, m->seq, &wanted, err);
    if (rc != MSG_OK)
      return rc;
    m->taken = m->taken || taken;
    if (wanted && !m->once) {
      missed++;
      msg_tally_add(tally, m->topic, MSG_FIGURE_MISSED, 1);
    }
  }
  return missed ? msg_local_exec(s, sql, NULL, err, "ttti", s->queue, l->node, l->pattern, missed)
                : MSG_OK;
}

static int count_queue(msg_local_session *s, batch *b, msg_err *err) {
  msg_local_audience listeners = MSG_LOCAL_AUDIENCE_INIT;
  msg_tally tally = {0};
  int rc = msg_local_audience_take(s, NULL, &listeners, err);
  for (size_t i = 0; rc == MSG_OK && i < listeners.n; i++) {
    filter f = {0};
    rc = count_missed(s, &listeners.at[i], &f, b, &tally, err);
    msg_matches_unref(f.matches);
  }
  for (size_t i = 0; i < b->n; i++)
    if (b->at[i].queue == s->queue && !b->at[i].taken)
      msg_tally_add(&tally, b->at[i].topic, MSG_FIGURE_EXPIRED, 1);
  if (rc == MSG_OK)
    rc = msg_local_count_tally(s, s->queue, &tally, err);
  msg_tally_clear(&tally);
  msg_local_audience_give(s, NULL, &listeners);
  return rc;
}

int msg_local_count_expired(msg_local_session *s, int64_t delete_at_ms, int64_t seq, msg_err *err) {
  batch b = {0};
  char *own_queue = s->queue;
  int rc = load_batch(s, delete_at_ms, seq, &b, err);
  for (size_t i = 0; rc == MSG_OK && i < b.queues.n; i++) {
    s->queue = b.queues.at[i];
    rc = count_queue(s, &b, err);
  }
  s->queue = own_queue;
  msg_texts_clear(&b.queues);
  msg_texts_clear(&b.names);
  msg_free(b.at);
  return rc;
}

/* ---- listing ---- */

typedef struct listing {
  bool backlog;
  msg_lag_fn fn;
  void *arg;
} listing;

#define UNTAKEN_BY(group, index, where)                                                            \
  "SELECT topic, sum(delete_at IS NULL OR delete_at > ?4),"                                        \
  " sum(delete_at <= ?4 AND delete_after IS NULL), seq FROM @.msg_store_message AS m"              \
  " INDEXED BY msg_store_message_" index " WHERE queue = ?1" where                                 \
  " AND m.seq > ?3 AND sender <> ?2 AND NOT " TAKEN " GROUP BY " group
/* The second form is for a subscription with a match, which must test each message. */
#define UNTAKEN(index, where)                                                                      \
  { UNTAKEN_BY("topic", index, where), UNTAKEN_BY("seq", index, where) }

/* Expired broadcasts that no sweep has removed yet are missed too. */
static int add_untaken(msg_local_session *s, const msg_local_listener *l, bool backlog,
                       msg_lag *lag, msg_err *err) {
  static const char *const sql_all[] = UNTAKEN("live", " AND state = 8");
  static const char *const sql_topic[] = UNTAKEN("live", " AND state = 8 AND topic = ?5");
  static const char *const sql_expired[] = UNTAKEN(
      "expiry", " AND delete_at IS NOT NULL AND state <> 6 AND +state = 8 AND delete_at <= ?4");
  bool exact = l->compiled && msg_pattern_kind_of(l->compiled) == MSG_PATTERN_EXACT;
  const char *const *sql = exact ? sql_topic : sql_all;
  sqlite3_stmt *stmt = NULL;
  filter f = {0};
  int rc = load_filter(s, l, &f, err);
  if (f.ended)
    lag->missed = 0;
  else if (rc == MSG_OK)
    rc = msg_local_bound(s, (backlog ? sql : sql_expired)[f.match != NULL], &stmt, err,
                         backlog && exact ? "ttiit" : "ttii", s->queue, l->node, l->start,
                         msg_clock_now_ms(), l->pattern);
  while (rc == MSG_OK && stmt && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    if (!topic) {
      rc = msg_err_nomem(err);
    } else if (msg_local_listener_match(l, topic)) {
      bool wanted;
      rc = is_wanted(s, &f, sqlite3_column_int64(stmt, 3), &wanted, err);
      lag->backlog += wanted ? sqlite3_column_int64(stmt, 1) : 0;
      lag->missed += wanted ? sqlite3_column_int64(stmt, 2) : 0;
    }
  }
  msg_matches_unref(f.matches);
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int list_lag(msg_local_session *s, void *arg, msg_err *err) {
  const listing *out = arg;
  msg_local_audience listeners = MSG_LOCAL_AUDIENCE_INIT;
  int rc = msg_local_audience_load(s, NULL, &listeners, err);
  for (size_t i = 0; rc == MSG_OK && i < listeners.n; i++) {
    const msg_local_listener *l = &listeners.at[i];
    msg_lag lag = {.node = l->node, .pattern = l->pattern};
    rc = msg_local_stored_floor(s, l, "", 0, &lag.missed, err);
    if (rc == MSG_OK)
      rc = add_untaken(s, l, out->backlog, &lag, err);
    if (rc == MSG_OK)
      rc = out->fn(out->arg, &lag);
  }
  msg_local_audience_clear(&listeners);
  return rc;
}

int msg_local_lag(msg_session *base, bool backlog, msg_lag_fn fn, void *arg, msg_err *err) {
  listing l = {backlog, fn, arg};
  return msg_local_read((msg_local_session *)base, "listeners", list_lag, &l, err);
}
