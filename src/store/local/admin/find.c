/* find.c - browsing: a filter becomes a statement that gives numbers (browse.h), by which the
 * messages are read. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/local/admin/browse.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/lease.h"
#include "store/local/lifecycle/sets.h"
#include "store/local/lifecycle/signals.h"
#include "store/local/lifecycle/steps.h"

static const char sql_at[] =
    "SELECT " MSG_LOCAL_COLUMNS " FROM @.msg_store_message AS m WHERE m.seq = ?1 AND m.queue = ?2";
static const char sql_light_at[] =
    "SELECT " MSG_LOCAL_LIGHT_COLUMNS
    " FROM @.msg_store_message AS m WHERE m.seq = ?1 AND m.queue = ?2";
static const char sql_get[] =
    "SELECT " MSG_LOCAL_COLUMNS " FROM @.msg_store_message AS m WHERE m.id = ?1 AND m.queue = ?2";

typedef struct local_find {
  msg_find base;
  msg_local_session *s;
  sqlite3_stmt *stmt; /* NULL: no rows */
  bool kept;  /* stmt is the session's, not ours to finalize, and gives the message itself */
  bool ready; /* stmt stands on a row not given out yet */
  bool over;
  int64_t now_ms;
  int64_t
      top; /* highest seq when it began: what is sent while the rows are read is not among them */
  bool omits_payload;
  msg_filter rest; /* The row of a kept statement must match this. */
  msg_local_takers takers;
} local_find;

/* ---- the browse ---- */

static bool impossible(const msg_filter *f) {
  return f->none || f->limit == 0 || f->seq.lo > f->seq.hi;
}

struct opening {
  local_find *f;
  const msg_filter *filter;
};

static void drop_stmt(local_find *f) {
  if (f->kept)
    msg_local_done(f->s, f->stmt);
  else
    sqlite3_finalize(f->stmt);
  f->stmt = NULL;
}

/* Look-ups by id come by the thousand from joins, those by seq from a DELETE or UPDATE: their
 * statements are kept. *kept false: it is none of them. */
static int look_up(local_find *f, const msg_filter *filter, bool *kept, msg_err *err) {
  msg_local_session *s = f->s;
  bool all = filter->seq.lo == INT64_MIN && filter->seq.hi == INT64_MAX;
  *kept = true;
  if (filter->id_count == 1 && all)
    return msg_local_bound(s, sql_get, &f->stmt, err, "dt", &filter->ids[0], s->queue);
  if (filter->id_count == 0 && filter->seq.lo == filter->seq.hi)
    return msg_local_bound(s, sql_at, &f->stmt, err, "it", filter->seq.lo, s->queue);
  *kept = false;
  return MSG_OK;
}

static int read_top(local_find *f, msg_err *err) {
  static const char sql[] = "SELECT coalesce(max(seq), 0) FROM @.msg_store_message NOT INDEXED";
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(f->s, sql, &stmt, err, "");
  if (rc == MSG_OK)
    rc = msg_local_row(f->s, stmt, err);
  if (rc == MSG_OK)
    f->top = sqlite3_column_int64(stmt, 0);
  msg_local_done(f->s, stmt);
  return rc;
}

/* Steps to the first row, so that a lock is met where it can be waited for. */
static int find_work(msg_local_session *s, void *arg, msg_err *err) {
  struct opening *o = arg;
  local_find *f = o->f;
  drop_stmt(f);
  f->top = INT64_MAX;
  bool possible = true;
  int rc = MSG_OK;
  if (o->filter->part_of || o->filter->wait_for)
    rc = msg_local_sets_exist(s, &possible, err);
  if (rc != MSG_OK || !possible)
    return rc;
  rc = look_up(f, o->filter, &f->kept, err);
  if (rc == MSG_OK && !f->kept)
    rc = read_top(f, err);
  if (rc == MSG_OK && !f->kept)
    rc = msg_local_browse_open(s, o->filter, f->now_ms, &f->stmt, err);
  if (rc == MSG_OK)
    rc = msg_local_step(s, f->stmt, &f->ready, err);
  f->over = rc == MSG_OK && !f->ready;
  return rc;
}

static const struct msg_find_ops FIND_OPS = {
    .find_next = msg_local_find_next,
    .find_close = msg_local_find_close,
};

int msg_local_find(msg_session *base, const msg_filter *filter, msg_find **out, msg_err *err) {
  local_find *f = msg_zalloc(sizeof *f);
  if (!f)
    return msg_err_nomem(err);
  f->base.ops = &FIND_OPS;
  f->s = (msg_local_session *)base;
  f->now_ms = msg_clock_now_ms();
  msg_filter_init(&f->rest);
  f->omits_payload = (filter->unused & MSG_FIELDS_PAYLOAD) == MSG_FIELDS_PAYLOAD;
  f->takers.bare = filter->bare;
  struct opening o = {.f = f, .filter = filter};
  int rc = impossible(filter) ? MSG_OK : msg_local_read(f->s, "find", find_work, &o, err);
  if (rc == MSG_OK && f->kept && msg_filter_copy(&f->rest, filter) != MSG_OK)
    rc = msg_err_nomem(err);
  if (rc != MSG_OK)
    msg_local_find_close(&f->base);
  else
    *out = &f->base;
  return rc;
}

static int read_row(msg_local_session *s, sqlite3_stmt *stmt, int64_t now_ms,
                    msg_local_takers *takers, msg_message *out, msg_err *err) {
  msg_message m;
  int rc = msg_local_read_row(stmt, now_ms, &m, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_takers_fill(s, takers, sqlite3_column_int(stmt, 3), &m, err);
  if (rc == MSG_OK && msg_local_row_in_sets(stmt))
    rc = msg_local_sets_fill(s, &m, err);
  if (rc == MSG_OK && m.state == MSG_STATE_CLAIMED)
    rc = msg_local_lease_show(s, sqlite3_column_int64(stmt, 6), &m, err);
  if (rc == MSG_OK)
    *out = m;
  else
    msg_message_clear(&m);
  return rc;
}

/* Of the row that the browse is at. MSG_NOTFOUND: the host has deleted it meanwhile. */
static int read_found(local_find *f, msg_message *out, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  if (f->kept)
    return read_row(f->s, f->stmt, f->now_ms, &f->takers, out, err);
  int rc = msg_local_bound(f->s, f->omits_payload ? sql_light_at : sql_at, &stmt, err, "it",
                           sqlite3_column_int64(f->stmt, 0), f->s->queue);
  if (rc == MSG_OK)
    rc = msg_local_row(f->s, stmt, err);
  if (rc == MSG_OK)
    rc = read_row(f->s, stmt, f->now_ms, &f->takers, out, err);
  msg_local_done(f->s, stmt);
  return rc;
}

int msg_local_find_next(msg_find *base, msg_message *out, msg_err *err) {
  local_find *f = (local_find *)base;
  while (f->stmt && !f->over) {
    f->s->what = "find";
    msg_message m;
    int rc = f->ready ? MSG_OK : msg_local_row(f->s, f->stmt, err);
    f->ready = false;
    f->over = rc != MSG_OK; /* another step would begin again */
    if (rc != MSG_OK)
      return rc;
    rc = read_found(f, &m, err);
    if (rc == MSG_NOTFOUND)
      continue;
    f->over = rc != MSG_OK;
    if (rc != MSG_OK)
      return rc;
    if (m.seq <= f->top && msg_filter_match(&f->rest, &m)) {
      *out = m;
      return MSG_OK;
    }
    msg_message_clear(&m);
  }
  return MSG_NOTFOUND;
}

void msg_local_find_close(msg_find *base) {
  local_find *f = (local_find *)base;
  if (!f)
    return;
  drop_stmt(f);
  msg_local_takers_clear(&f->takers);
  msg_filter_clear(&f->rest);
  msg_free(f);
}

/* ---- one message ---- */

struct getting {
  const msg_oid *id;
  msg_message *out;
  bool found;
};

/* These details must not stop a host whose authorizer does not know their table. */
static int read_progress_or_wait(msg_local_session *s, msg_message *job, msg_err *err) {
  int rc = job->state == MSG_STATE_DELAYED || job->state == MSG_STATE_BLOCKED ||
                   job->state == MSG_STATE_EXPIRED
               ? msg_local_wait_read(s, job, err)
               : msg_local_progress_read(s, &job->id, job->token, &job->progress, err);
  return rc == MSG_AUTH ? MSG_OK : rc;
}

static int get_work(msg_local_session *s, void *arg, msg_err *err) {
  struct getting *g = arg;
  msg_local_takers takers = {0};
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql_get, &stmt, err, "dt", g->id, s->queue);
  if (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    rc = read_row(s, stmt, msg_clock_now_ms(), &takers, g->out, err);
    g->found = rc == MSG_OK;
  }
  msg_local_done(s, stmt);
  msg_local_takers_clear(&takers);
  if (g->found && (rc = read_progress_or_wait(s, g->out, err)) != MSG_OK)
    msg_message_clear(g->out);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_get(msg_session *base, const msg_oid *id, msg_message *out, msg_err *err) {
  struct getting g = {.id = id, .out = out};
  int rc = msg_local_read((msg_local_session *)base, "get", get_work, &g, err);
  return rc == MSG_OK && !g.found ? MSG_NOTFOUND : rc;
}
