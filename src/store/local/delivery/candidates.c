/* candidates.c - see candidates.h. */
#include "store/local/delivery/candidates.h"

#include <string.h>

#include "base/mem.h"
#include "store/local/db/reading.h"
#include "store/local/delivery/lane.h"
#include "store/local/lifecycle/move.h"

/* More expired rows than this in front: not worth passing over one by one. */
#define EXPIRED_MANY 257
/* As many unexpired ones are worth sorting. */
#define SORT_MANY       4097
#define TEXT_OF(number) #number
#define TEXT(macro)     TEXT_OF(macro)

#define FIRST                                                                                      \
  "SELECT priority, deliver_at, seq FROM @.msg_store_message INDEXED BY msg_store_message_"

static const char SQL_READY[] =
    MSG_LOCAL_READY_ROWS " AND " MSG_LOCAL_MESSAGE("state", "r.seq") " = 1" MSG_LOCAL_READY_ORDER;
static const char SQL_MORTAL[] = FIRST
    "mortal WHERE state = 2 AND queue = ?1 AND topic = ?2 AND delete_at > ?4" MSG_LOCAL_READY_ORDER;
/* Touches no expired row, but sorts. */
static const char SQL_MORTAL_END[] = FIRST "mortal_end WHERE state = 2 AND queue = ?1 AND topic = "
                                           "?2 AND delete_at > ?4" MSG_LOCAL_READY_ORDER;
#define COUNT_MORTAL(compare, limit)                                                               \
  "SELECT count(*) FROM (SELECT 1 FROM @.msg_store_message INDEXED BY "                            \
  "msg_store_message_mortal_end"                                                                   \
  " WHERE state = 2 AND queue = ?1 AND topic = ?2 AND delete_at " compare " ?3 LIMIT " limit ")"

/* What a search carries along. */
struct search {
  const msg_claim *claim;
  const char *node;
  int64_t count; /* wanted of each kind */
  int64_t now_ms;
  msg_local_candidates *out;
  msg_local_session *session;
  int64_t passed; /* messages that passed the selector in this part of the walk over a lane */
};

bool msg_local_claim_wants(const msg_claim *claim, const char *topic) {
  return msg_pattern_match(claim->pattern, topic) &&
         !(claim->skipped && msg_pattern_match(claim->skipped, topic));
}

static int add(msg_local_candidates *out, sqlite3_stmt *stmt, msg_err *err) {
  bool wanted;
  msg_rank one = msg_local_first_read(stmt);
  out->met++;
  return msg_local_firsts_add(&out->first, &one, &wanted, err);
}

int msg_local_candidates_read(msg_local_session *s, sqlite3_stmt *stmt, msg_local_candidates *out,
                              msg_err *err) {
  int rc;
  while ((rc = msg_local_row(s, stmt, err)) == MSG_OK && (rc = add(out, stmt, err)) == MSG_OK)
    ;
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- by selector ---- */

static int test_selector(const struct search *f, msg_rank rank, bool *passes, msg_err *err) {
  const msg_selector *selector = &f->claim->selector;
  *passes = !selector->test;
  if (*passes)
    return MSG_OK;
  msg_local_candidates one = {.first = {.at = &rank, .n = 1}};
  msg_list loaded = MSG_LIST_INIT;
  int rc = msg_local_candidates_messages(f->session, &one, NULL, f->now_ms, (msg_local_admission){},
                                         &loaded, err);
  if (rc == MSG_OK && loaded.n > 0)
    rc = selector->test(selector->arg, &loaded.at[0], passes, err);
  msg_list_clear(&loaded);
  return rc;
}

/* The LIMIT of a query for read_selected. */
static int64_t row_limit(const struct search *f) {
  return f->claim->selector.test ? -1 : f->count;
}

/* Adds the first rows of a bound statement that pass the selector, and gives the statement back. */
static int read_selected(const struct search *f, sqlite3_stmt *stmt, msg_err *err) {
  int rc = MSG_OK;
  int64_t found = 0;
  while (rc == MSG_OK && found < f->count) {
    bool passes = false;
    rc = msg_local_row(f->session, stmt, err);
    if (rc == MSG_OK)
      rc = test_selector(f, msg_local_first_read(stmt), &passes, err);
    if (rc == MSG_OK && passes)
      rc = add(f->out, stmt, err);
    found += passes;
  }
  msg_local_done(f->session, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- by kind ---- */

static int find_ready(msg_local_session *s, struct search *f, const char *topic, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, SQL_READY, &stmt, err, "tti", s->queue, topic, row_limit(f));
  return rc == MSG_OK ? read_selected(f, stmt, err) : rc;
}

/* Which index costs less: the order with the expired in front, or those that live, sorted? */
static int choose_mortal(msg_local_session *s, struct search *f, const char *topic,
                         const char **sql, msg_err *err) {
  static const char sql_expired[] = COUNT_MORTAL("<=", TEXT(EXPIRED_MANY));
  static const char sql_living[] = COUNT_MORTAL(">", TEXT(SORT_MANY));
  int64_t expired = 0, living = 0;
  *sql = SQL_MORTAL;
  int rc = msg_local_number(s, sql_expired, &expired, err, "tti", s->queue, topic, f->now_ms);
  if (rc != MSG_OK || expired < EXPIRED_MANY)
    return rc;
  rc = msg_local_number(s, sql_living, &living, err, "tti", s->queue, topic, f->now_ms);
  if (rc == MSG_OK && living < SORT_MANY)
    *sql = SQL_MORTAL_END;
  return rc;
}

static int find_mortal(msg_local_session *s, struct search *f, const char *topic, msg_err *err) {
  const char *sql;
  sqlite3_stmt *stmt = NULL;
  size_t before = f->out->met;
  int rc = choose_mortal(s, f, topic, &sql, err);
  if (rc == MSG_OK)
    rc = msg_local_bound(s, sql, &stmt, err, "ttii", s->queue, topic, row_limit(f), f->now_ms);
  if (rc == MSG_OK)
    rc = read_selected(f, stmt, err);
  f->out->wide = f->out->wide || f->out->met > before;
  return rc;
}

/* ---- by topic ---- */

typedef int (*finder)(msg_local_session *s, struct search *f, const char *topic, msg_err *err);

/* `find` for every wanted topic that `sql` gives. */
static int each_topic(msg_local_session *s, const char *sql, struct search *f, finder find,
                      msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  const char *text = msg_pattern_text(f->claim->pattern);
  size_t prefix = msg_pattern_prefix(f->claim->pattern);
  int rc = msg_local_bound(s, sql, &stmt, err, "t", s->queue);
  if (rc == MSG_OK && sqlite3_bind_text(stmt, 2, text, (int)prefix, SQLITE_STATIC) != SQLITE_OK)
    rc = msg_err_nomem(err);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    if (!topic)
      rc = msg_err_nomem(err);
    else if (strncmp(topic, text, prefix) != 0)
      break;
    else if (msg_local_claim_wants(f->claim, topic))
      rc = find(s, f, topic, err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int find_by_pattern(msg_local_session *s, struct search *f, msg_err *err) {
  static const char sql_ready[] = MSG_LOCAL_TOPICS_READY;
  static const char sql_mortal[] = MSG_LOCAL_TOPICS("state = 2", "mortal");
  int rc = each_topic(s, sql_ready, f, find_ready, err);
  return rc == MSG_OK ? each_topic(s, sql_mortal, f, find_mortal, err) : rc;
}

static int find_by_name(msg_local_session *s, struct search *f, const char *topic, msg_err *err) {
  if (!msg_local_claim_wants(f->claim, topic))
    return MSG_OK;
  int rc = find_ready(s, f, topic, err);
  return rc == MSG_OK ? find_mortal(s, f, topic, err) : rc;
}

/* ---- in the lane ---- */

static int add_waiting(void *arg, const msg_local_waiting *row, bool *more, msg_err *err) {
  struct search *f = arg;
  bool wanted;
  f->out->wide = true;
  if (row->nth == 1)
    f->passed = 0;
  int rc = test_selector(f, row->first, &wanted, err);
  if (rc != MSG_OK || !wanted)
    return rc;
  *more = ++f->passed < f->count;
  return msg_local_firsts_add(&f->out->first, &row->first, &wanted, err);
}

static int find_addressed(msg_local_session *s, struct search *f, msg_err *err) {
  msg_local_lane lane = {.node = f->node,
                         .exclusive = true,
                         .pattern = f->claim->pattern,
                         .skipped = f->claim->skipped,
                         .now_ms = f->now_ms};
  return msg_local_lane_walk(s, &lane, add_waiting, f, err);
}

int msg_local_candidates_find(msg_local_session *s, const char *node, const msg_claim *claim,
                              size_t count, int64_t now_ms, msg_local_candidates *out,
                              msg_err *err) {
  struct search f = {.claim = claim,
                     .node = node,
                     .count = (int64_t)count,
                     .now_ms = now_ms,
                     .out = out,
                     .session = s};
  out->first.max = count;
  int rc = msg_pattern_kind_of(claim->pattern) == MSG_PATTERN_EXACT
               ? find_by_name(s, &f, msg_pattern_text(claim->pattern), err)
               : find_by_pattern(s, &f, err);
  if (rc == MSG_OK)
    rc = find_addressed(s, &f, err);
  msg_local_firsts_trim(&out->first);
  return rc;
}

/* ---- their messages ---- */

/* The messages themselves, one or a run of numbers, in a state or (0) in any. */
#define ROW(columns)                                                                               \
  "SELECT " columns " FROM @.msg_store_message AS m WHERE m.seq = ?1 AND (?2 = 0 OR m.state = ?2)"
#define RUN(columns)                                                                               \
  "SELECT " columns " FROM @.msg_store_message AS m NOT INDEXED WHERE m.seq BETWEEN ?1 AND ?2"     \
  " AND (?3 = 0 OR m.state = ?3) ORDER BY m.seq"
static const char SQL_ROW[] = ROW(MSG_LOCAL_FREE_COLUMNS);
static const char SQL_RUN[] = RUN(MSG_LOCAL_FREE_COLUMNS);
static const char SQL_ROW_BRIEF[] = ROW(MSG_LOCAL_BRIEF_COLUMNS);
static const char SQL_RUN_BRIEF[] = RUN(MSG_LOCAL_BRIEF_COLUMNS);

/* Reading them. */
struct messages {
  char *topic;   /* not NULL: brief rows of it, lent */
  int64_t state; /* 0 any */
  int64_t now_ms;
  msg_local_admission admission;
  msg_local_firsts *candidates;
  msg_list *out;
};

/* Returns MSG_NOTFOUND if the reading ends with the message that was read last. */
static int admit(const struct messages *r, msg_err *err) {
  const msg_message *m = &r->out->at[r->out->n - 1];
  bool admits = true, more = true;
  const int rc = r->admission.test(r->admission.arg, m, &admits, &more, err);
  if (rc != MSG_OK || (admits && more))
    return rc;
  size_t position = 0;
  while (r->candidates->at[position].seq != m->seq)
    position++;
  r->candidates->n = position + admits;
  msg_list_truncate(r->out, r->out->n - !admits);
  return MSG_NOTFOUND;
}

static int read_rows(msg_local_session *s, const struct messages *r, sqlite3_stmt *stmt,
                     msg_err *err) {
  int rc;
  while ((rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    msg_message *m = msg_list_add(r->out);
    if (!m)
      rc = msg_err_nomem(err);
    else
      rc = r->topic ? msg_local_read_brief(stmt, r->topic, r->out, m, err)
                    : msg_local_read_row(stmt, r->now_ms, m, err);
    if (rc != MSG_OK || (r->admission.test && (rc = admit(r, err)) != MSG_OK))
      break;
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int read_runs(msg_local_session *s, const struct messages *r, msg_err *err) {
  const msg_rank *at = r->candidates->at;
  int rc = MSG_OK;
  for (size_t i = 0, run; rc == MSG_OK && i < r->candidates->n; i += run) {
    sqlite3_stmt *stmt = NULL;
    for (run = 1; i + run < r->candidates->n && at[i + run].seq == at[i + run - 1].seq + 1;)
      run++;
    if (run == 1)
      rc = msg_local_bound(s, r->topic ? SQL_ROW_BRIEF : SQL_ROW, &stmt, err, "ii", at[i].seq,
                           r->state);
    else
      rc = msg_local_bound(s, r->topic ? SQL_RUN_BRIEF : SQL_RUN, &stmt, err, "iii", at[i].seq,
                           at[i + run - 1].seq, r->state);
    if (rc == MSG_OK)
      rc = read_rows(s, r, stmt, err);
  }
  return rc;
}

int msg_local_candidates_messages(msg_local_session *s, msg_local_candidates *c, const char *topic,
                                  int64_t now_ms, msg_local_admission admission, msg_list *out,
                                  msg_err *err) {
  struct messages r = {.topic = topic ? msg_list_lend(out, topic) : NULL,
                       .state = c->unchecked ? MSG_LOCAL_READY : 0,
                       .now_ms = now_ms,
                       .admission = admission,
                       .candidates = &c->first,
                       .out = out};
  if ((topic && !r.topic) || msg_list_reserve(out, c->first.n) != MSG_OK)
    return msg_err_nomem(err);
  if (c->first.n == 0) /* an authorizer that forbids to read them is met even so */
    return msg_local_ready(s, SQL_ROW, err);
  return read_runs(s, &r, err);
}

int msg_local_candidates_wide(msg_local_session *s, const char *node, const char *topic,
                              int64_t now_ms, bool *out, msg_err *err) {
  static const char sql[] =
      "SELECT EXISTS(SELECT 1 FROM @.msg_store_message INDEXED BY msg_store_message_mortal_end"
      "  WHERE state = 2 AND queue = ?1 AND topic = ?2 AND delete_at > ?3)"
      " OR EXISTS(SELECT 1 FROM @.msg_store_lane WHERE queue = ?1 AND node = ?4 AND exclusive = 1)";
  int64_t is_wide;
  int rc = msg_local_number(s, sql, &is_wide, err, "ttit", s->queue, topic, now_ms, node);
  *out = is_wide != 0;
  return rc;
}
