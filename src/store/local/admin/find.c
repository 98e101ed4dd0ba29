/* find.c - browsing. A filter becomes a statement (browse.h), which gives either the rows or their
 * numbers.
 *
 * The host may write between two rows, and a change of state moves a job from one index to another.
 * An open statement over those indexes could then miss the job or give it twice. Such a statement
 * therefore always runs to its end, and makes a list of numbers.
 *
 * A broadcast gets a new number when it becomes due or its priority changes. Before the connection
 * does that, each open scan lists the ids that it has still to give, and goes on by those. */
#include <stddef.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/local/admin/browse.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/lease.h"
#include "store/local/lifecycle/move.h"
#include "store/local/lifecycle/sets.h"
#include "store/local/lifecycle/signals.h"
#include "store/local/lifecycle/steps.h"

/* The caller may stop early, so the first list has only this many numbers. */
enum { FIRST_LIST = 500 };
/* One pass over the table is cheaper than lookups if it wants at least one row of this many. */
enum { DENSE = 4 };

#define FROM " FROM @.msg_store_message AS m WHERE "
static const char sql_at[] = "SELECT " MSG_LOCAL_COLUMNS FROM "m.seq = ?1 AND m.queue = ?2";
static const char sql_get[] = "SELECT " MSG_LOCAL_COLUMNS FROM "m.id = ?1 AND m.queue = ?2";

typedef struct local_find {
  msg_find base;
  msg_local_session *s;
  msg_filter filter;
  int64_t now_ms;
  sqlite3_stmt *pin; /* This has read `top`, and keeps the snapshot while it is open. */
  int64_t top;       /* A message that is sent during the browse gets a higher seq. */
  /* This gives the rows, or with `is_listed` reads the one with a number. It is NULL at the end. */
  sqlite3_stmt *rows;
  bool is_listed;
  bool is_count;  /* The caller reads only the seq, so a listed row need not be read. */
  bool is_on_row; /* `rows` is on a row that was not given yet. */
  bool is_lookup; /* `rows` tests only the id or the seq, so the filter has to be applied. */
  bool is_first;  /* `list` has only the first numbers. */
  msg_local_seqs list;
  size_t next;
  msg_local_seqs given; /* These sorted numbers of the first list are not given again. */
  msg_local_takers takers;
  msg_local_scan scan;
  bool is_by_id; /* `ids` has replaced the list, and `rows` reads the message with an id. */
  msg_texts ids;
  int failure; /* Unless this is MSG_OK, listing the ids has failed and lost rows. */
} local_find;

/* ---- the browse ---- */

static void drop_rows(local_find *f) {
  msg_local_done(f->s, f->rows);
  f->rows = NULL;
}

static void stop_following(local_find *f) {
  msg_local_scan **at = f->scan.before_renumbering ? f->s->host->scans : NULL;
  while (at && *at != &f->scan)
    at = &(*at)->next;
  if (at)
    *at = f->scan.next;
  f->scan = (msg_local_scan){};
}

static void finish(local_find *f) {
  drop_rows(f);
  msg_local_done(f->s, f->pin);
  f->pin = NULL;
  stop_following(f);
}

static int prepare_lookup(local_find *f, const char *from, msg_err *err) {
  msg_str sql = MSG_STR_INIT;
  msg_local_select_row(&sql, f->filter.unused);
  msg_str_append(&sql, from);
  return msg_local_prepare(f->s, &sql, &f->rows, err);
}

/* Replaces the statement and the list. */
static int browse(local_find *f, int first, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  bool has_rows = false;
  drop_rows(f);
  f->list.n = f->next = 0;
  int rc = msg_local_browse_open(f->s, &f->filter, first, f->now_ms, &stmt, &has_rows, err);
  f->is_listed = !has_rows;
  if (rc == MSG_OK && has_rows)
    f->rows = stmt;
  else if (rc == MSG_OK && (rc = msg_local_seqs_read(f->s, stmt, &f->list, err)) == MSG_OK)
    rc = f->list.n > 0 ? prepare_lookup(f, FROM "m.seq = ?1", err) : MSG_OK;
  f->is_first = first > 0 && f->list.n == (size_t)first;
  return rc;
}

/* Continues after the first list. Unless the filter has an order, the table's is the fastest. */
static int browse_rest(local_find *f, msg_err *err) {
  f->given = f->list;
  f->list = (msg_local_seqs){};
  msg_local_seqs_sort(&f->given);
  const int rc = browse(f, 0, err);
  msg_range all = {INT64_MAX, 0};
  size_t n = 0;
  for (size_t i = 0; i < f->list.n; i++) {
    const int64_t seq = f->list.at[i];
    if (seq > f->top || msg_local_seqs_have(&f->given, seq))
      continue;
    all = (msg_range){seq < all.lo ? seq : all.lo, seq > all.hi ? seq : all.hi};
    f->list.at[n++] = seq;
  }
  f->list.n = n;
  if (rc != MSG_OK || f->is_count || f->filter.order != MSG_ORDER_ANY)
    return rc;
  if (n > 0 && (all.hi - all.lo) / DENSE < (int64_t)n) {
    f->filter.seq = all;
    return browse(f, 0, err);
  }
  msg_local_seqs_sort(&f->list);
  return MSG_OK;
}

/* Look-ups by id come by the thousand from joins, those by seq from a DELETE or UPDATE: their
 * statements are kept. */
static int start(local_find *f, msg_err *err) {
  static const char sql_top[] = "SELECT coalesce(max(seq), 0) FROM @.msg_store_message NOT INDEXED";
  msg_local_session *s = f->s;
  const msg_filter filter = f->filter;
  const bool by_id = filter.id_count == 1, by_seq = filter.seq.lo == filter.seq.hi;
  if ((f->is_lookup = by_id || by_seq)) {
    f->filter.unused = 0;
    return by_id ? msg_local_bound(s, sql_get, &f->rows, err, "dt", filter.ids, s->queue)
                 : msg_local_bound(s, sql_at, &f->rows, err, "it", filter.seq.lo, s->queue);
  }
  const int rc = msg_local_first(s, sql_top, &f->pin, err, "");
  if (rc != MSG_OK)
    return rc;
  f->top = sqlite3_column_int64(f->pin, 0);
  return browse(f, filter.limit < 0 ? FIRST_LIST : 0, err);
}

/* Moves `rows` to its next row. A listed message may have been deleted meanwhile. */
static int step(local_find *f, msg_err *err) {
  int rc = MSG_NOTFOUND;
  while (f->is_by_id && rc == MSG_NOTFOUND && f->next < f->ids.n) {
    sqlite3_reset(f->rows);
    if ((rc = msg_local_bind(f->s, f->rows, err, "t", f->ids.at[f->next++])) == MSG_OK)
      rc = msg_local_row(f->s, f->rows, err);
  }
  if (f->is_by_id)
    return rc;
  for (; f->is_listed && rc == MSG_NOTFOUND && f->next < f->list.n; f->next++)
    rc = f->is_count ? MSG_OK : msg_local_row_at(f->s, f->rows, f->list.at[f->next], err);
  if (rc == MSG_NOTFOUND && f->is_first)
    return (rc = browse_rest(f, err)) == MSG_OK ? step(f, err) : rc;
  return f->is_listed ? rc : msg_local_row(f->s, f->rows, err);
}

static bool is_pending(const local_find *f, int64_t seq) {
  return f->is_by_id || (seq <= f->top && !msg_local_seqs_have(&f->given, seq));
}

/* Unlike the new numbers, the ids also stay right if the renumbering is rolled back. */
static int list_ids(msg_local_scan *scan, msg_err *err) {
  static const char sql[] = "SELECT id FROM @.msg_store_message WHERE seq = ?1";
  local_find *f = (local_find *)((char *)scan - offsetof(local_find, scan));
  sqlite3_stmt *stmt = NULL;
  stop_following(f);
  int rc = msg_local_stmt(f->s, sql, &stmt, err);
  while (rc == MSG_OK && (f->is_on_row || (rc = step(f, err)) == MSG_OK)) {
    f->is_on_row = false;
    const int64_t seq = f->is_listed ? f->list.at[f->next - 1] : sqlite3_column_int64(f->rows, 0);
    if (is_pending(f, seq) && (rc = msg_local_row_at(f->s, stmt, seq, err)) == MSG_OK) {
      const char *id = (const char *)sqlite3_column_text(stmt, 0);
      rc = id && msg_texts_add(&f->ids, id) == MSG_OK ? MSG_OK : msg_err_nomem(err);
    }
    rc = rc == MSG_NOTFOUND ? MSG_OK : rc;
  }
  msg_local_done(f->s, stmt);
  drop_rows(f);
  f->is_by_id = true;
  f->is_listed = false;
  f->next = 0;
  return f->failure = rc == MSG_NOTFOUND ? prepare_lookup(f, FROM "m.id = ?1", err) : rc;
}

/* Steps to the first row, so that a lock is met where it can be waited for. */
static int find_work(msg_local_session *s, void *arg, msg_err *err) {
  local_find *f = arg;
  finish(f);
  bool possible = true;
  int rc = MSG_OK;
  if (f->filter.part_of || f->filter.wait_for)
    rc = msg_local_sets_exist(s, &possible, err);
  if (rc != MSG_OK || !possible || (rc = start(f, err)) != MSG_OK)
    return rc;
  f->is_on_row = (rc = step(f, err)) == MSG_OK;
  if (!f->is_on_row)
    finish(f);
  else if (!f->is_lookup && !s->own && s->host->scans) {
    f->scan = (msg_local_scan){*s->host->scans, list_ids};
    *s->host->scans = &f->scan;
  }
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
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
  f->top = INT64_MAX;
  f->takers.bare = filter->bare || filter->unused & MSG_FIELD_BIT(PROCESSED_BY);
  int rc = msg_filter_copy(&f->filter, filter) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  f->filter.unused &= filter->order == MSG_ORDER_ID ? ~MSG_FIELD_BIT(ID) : ~0U;
  f->is_count = msg_local_only_counts(&f->filter);
  if (rc == MSG_OK && !filter->none && filter->limit != 0 && filter->seq.lo <= filter->seq.hi)
    rc = msg_local_read(f->s, "find", find_work, f, err);
  if (rc != MSG_OK)
    msg_local_find_close(&f->base);
  else
    *out = &f->base;
  return rc;
}

static int read_row(msg_local_session *s, sqlite3_stmt *stmt, unsigned unused, int64_t now_ms,
                    msg_local_takers *takers, msg_message *m, msg_err *err) {
  msg_local_row_facts row;
  int rc = msg_local_read_fields(stmt, unused, now_ms, m, &row, err);
  if (rc == MSG_OK)
    rc = msg_local_takers_fill(s, takers, row.stored_state, m, err);
  if (rc == MSG_OK && row.in_sets)
    rc = msg_local_sets_fill(s, m, err);
  if (rc == MSG_OK && m->state == MSG_STATE_CLAIMED &&
      ~unused & (MSG_TERM_OF_CLAIM | MSG_FIELD_BIT(TOKEN)))
    rc = msg_local_lease_show(s, row.lease, m, err);
  if (rc != MSG_OK)
    msg_message_clear(m);
  return rc;
}

int msg_local_find_next(msg_find *base, msg_message *out, msg_err *err) {
  local_find *f = (local_find *)base;
  int rc = f->rows ? MSG_OK : MSG_NOTFOUND;
  if (f->failure != MSG_OK)
    rc = msg_err_set(err, f->failure, "find: a write that failed has ended this scan");
  f->s->what = "find";
  while (rc == MSG_OK && (f->is_on_row || (rc = step(f, err)) == MSG_OK)) {
    f->is_on_row = false;
    if (f->is_listed && f->is_count) {
      msg_message_init(out);
      out->seq = f->list.at[f->next - 1];
      return MSG_OK;
    }
    rc = read_row(f->s, f->rows, f->filter.unused, f->now_ms, &f->takers, out, err);
    if (rc == MSG_OK &&
        (f->is_lookup ? msg_filter_match(&f->filter, out) : is_pending(f, out->seq)))
      return MSG_OK;
    msg_message_clear(out);
  }
  finish(f); /* Another step would begin again. */
  return rc;
}

void msg_local_find_close(msg_find *base) {
  local_find *f = (local_find *)base;
  if (!f)
    return;
  finish(f);
  msg_local_takers_clear(&f->takers);
  msg_filter_clear(&f->filter);
  msg_free(f->list.at);
  msg_free(f->given.at);
  msg_texts_clear(&f->ids);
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
  int rc = msg_local_first(s, sql_get, &stmt, err, "dt", g->id, s->queue);
  if (rc == MSG_OK) {
    rc = read_row(s, stmt, 0, msg_clock_now_ms(), &takers, g->out, err);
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
