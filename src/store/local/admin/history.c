#include "store/local/admin/history.h"

#include "base/clock.h"
#include "base/mem.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/runs.h"

enum column {
  SEQ,
  ID,
  TOPIC,
  NODE,
  ERROR,
  DETAIL,
  TEXTS, /* The columns before this one are read as text. */
  OUTCOME = TEXTS,
  ATTEMPT,
  SENT_AT,
  STARTED_AT,
  FINISHED_AT,
  JSON,
  RESULT,
  VALUE
};

/* clang-format off */
/* SQLite does not read the pages of a large column that is left out. */
#define UNLESS(omitted, column) "CASE WHEN NOT " omitted " THEN " column " END"
#define COLUMNS                                                                                    \
  "SELECT seq, id, topic, node, " UNLESS("?8", "error") ", " UNLESS("?9", "detail") ", outcome,"   \
  " attempt, sent_at, started_at, finished_at, json, " UNLESS("?10", "result") ", "                \
  UNLESS("?11", "value") " FROM "
#define WANTED " WHERE queue = ?1 AND +seq >= ?2 AND ?7 IN (0, outcome) AND "
#define BY_ID(order)                                                                               \
  COLUMNS "@.msg_store_run " MSG_LOCAL_RUNS_BY_ID WANTED "finished_at BETWEEN ?3 AND ?4"           \
  " AND id = ?6 AND topic = coalesce(?5, topic) ORDER BY finished_at " order ", seq " order

/* The index orders the runs of each topic and outcome by time. MERGED merges these lists, so a
 * reader that stops early pays only for its rows and for one search in each list. The queue of the
 * recursive query holds the next run of each list. Without the LIMIT, SQLite 3.40 may drop its
 * order. With a join, outdated statistics could make SQLite scan the runs, so MERGED gives only
 * the seq, and SQL_AT reads the run. The plus in `+at` removes that column's affinity, which
 * would make SQLite 3.54 sort all runs of one millisecond to find the next one. */
#define INDEX " FROM @.msg_store_run " MSG_LOCAL_RUNS_BY_TOPIC " WHERE queue = ?1"
#define FIRST(column, range, order)                                                                \
  "(SELECT " column INDEX " AND topic = t AND outcome = o AND +seq >= ?2 AND " range               \
  " ORDER BY finished_at " order ", seq " order " LIMIT 1)"
#define NEXT(column, order, beyond, end)                                                           \
  "coalesce(" FIRST(column, "finished_at = +at AND seq " beyond " s", order) ", "                  \
  FIRST(column, "finished_at " beyond " at AND finished_at " end, order) ")"
#define MERGED(order, beyond, end)                                                                 \
  "WITH RECURSIVE topics(t) AS (SELECT coalesce(?5, (SELECT min(topic)" INDEX "))"                 \
  " UNION ALL SELECT (SELECT min(topic)" INDEX " AND topic > t) FROM topics"                       \
  " WHERE t NOT NULL AND ?5 IS NULL), outcomes(o) AS (VALUES (1), (2), (3), (4), (5)),"            \
  " merged(at, s, t, o) AS (SELECT " FIRST("finished_at", "finished_at BETWEEN ?3 AND ?4", order)  \
  " AS found, " FIRST("seq", "finished_at BETWEEN ?3 AND ?4", order) ", t, o"                      \
  " FROM topics CROSS JOIN outcomes WHERE ?7 IN (0, o) AND found NOT NULL UNION ALL SELECT "       \
  NEXT("finished_at", order, beyond, end) ", " NEXT("seq", order, beyond, end) ", t, o"            \
  " FROM merged WHERE at NOT NULL ORDER BY 1 " order ", 2 " order " LIMIT -1)"                     \
  " SELECT s FROM merged WHERE s NOT NULL"

/* The index of these two is newest_first. */
static const char *const SQL_BY_ID[] = {BY_ID("ASC"), BY_ID("DESC")};
static const char *const SQL_MERGED[] = {MERGED("ASC", ">", "<= ?4"), MERGED("DESC", "<", ">= ?3")};
static const char SQL_AT[] = COLUMNS "@.msg_store_run WHERE seq = ?1";
static const char SQL_ALL[] =
    COLUMNS "@.msg_store_run NOT INDEXED" WANTED "finished_at BETWEEN ?3 AND ?4 ORDER BY seq";
/* clang-format on */

typedef struct listing {
  msg_runs base;
  msg_local_session *s;
  msg_run_filter filter; /* Only `id` and `topic` below are kept of what it points to. */
  char id[MSG_OID_HEX + 1], *topic;
  sqlite3_stmt *stmt; /* It is NULL after the last row. */
  bool on_row;        /* The statement is on a row that was not returned yet. */
  bool merges;        /* The statement is MERGED, and `run` holds the current run. */
  sqlite3_stmt *run;
} listing;

static void finish(listing *l) {
  msg_local_done(l->s, l->stmt);
  msg_local_done(l->s, l->run);
  l->stmt = l->run = NULL;
}

static void omit_columns(sqlite3_stmt *stmt, const msg_run_filter *f) {
  const bool omits[] = {f->omits_error, f->omits_detail, f->omits_result, f->omits_value};
  for (int i = 0; i < 4; i++)
    sqlite3_bind_int(stmt, 8 + i, omits[i]);
}

static int read_run(sqlite3_stmt *stmt, msg_run *out, msg_err *err) {
  sqlite3_value *v[VALUE + 1];
  const char *text[TEXTS];
  for (int i = 0; i <= VALUE; i++)
    v[i] = sqlite3_column_value(stmt, i);
  for (int i = 0; i < TEXTS; i++)
    if (!(text[i] = (const char *)sqlite3_value_text(v[i])) &&
        sqlite3_value_type(v[i]) != SQLITE_NULL)
      return msg_err_nomem(err);
  *out = (msg_run){.key = text[SEQ],
                   .topic = text[TOPIC],
                   .node = text[NODE],
                   .attempt = sqlite3_value_int(v[ATTEMPT]),
                   .outcome = (enum msg_outcome)sqlite3_value_int(v[OUTCOME]),
                   .sent_ms = sqlite3_value_int64(v[SENT_AT]),
                   .started_ms = sqlite3_value_int64(v[STARTED_AT]),
                   .finished_ms = sqlite3_value_int64(v[FINISHED_AT]),
                   .error = text[ERROR],
                   .detail = text[DETAIL]};
  if (!text[ID] || !msg_oid_parse(text[ID], &out->id))
    return msg_err_set(err, MSG_CORRUPT,
                       "the run with seq %s has no valid id: delete the row from msg_store_run",
                       text[SEQ]);
  int rc = msg_local_value(v[VALUE], &out->value, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_value(v[RESULT], &out->result, err);
  unsigned json = (unsigned)sqlite3_value_int(v[JSON]);
  out->value.json = json & 1U;
  out->result.json = json & 2U;
  return rc;
}

/* Errors: MSG_NOTFOUND if the host has deleted the run meanwhile. */
static int look_up(listing *l, msg_err *err) {
  msg_local_done(l->s, l->run);
  l->run = NULL;
  const int rc = msg_local_bound(l->s, SQL_AT, &l->run, err, "i", sqlite3_column_int64(l->stmt, 0));
  if (rc != MSG_OK)
    return rc;
  omit_columns(l->run, &l->filter);
  return msg_local_row(l->s, l->run, err);
}

static int listing_next(msg_runs *base, msg_run *out, msg_err *err) {
  listing *l = (listing *)base;
  if (!l->stmt)
    return MSG_NOTFOUND;
  l->s->what = "runs";
  int rc;
  while ((rc = l->on_row ? MSG_OK : msg_local_row(l->s, l->stmt, err)) == MSG_OK) {
    l->on_row = false;
    rc = l->merges ? look_up(l, err) : MSG_OK;
    if (rc == MSG_OK)
      return read_run(l->merges ? l->run : l->stmt, out, err);
    if (rc != MSG_NOTFOUND)
      break;
  }
  finish(l);
  return rc;
}

static void listing_close(msg_runs *base) {
  listing *l = (listing *)base;
  finish(l);
  msg_free(l->topic);
  msg_free(l);
}

/* Steps to the first row, so that a lock is met where it can be waited for. */
static int open_listing(msg_local_session *s, void *arg, msg_err *err) {
  listing *l = arg;
  const msg_run_filter *f = &l->filter;
  const char *id = l->id[0] ? l->id : NULL;
  /* Most runs are done, so one pass finds those faster than the index. */
  const bool wants_most =
      !f->outcome || (f->outcome == MSG_OUTCOME_DONE && f->from_ms == 0 && f->to_ms == INT64_MAX);
  l->merges = !id && (l->topic || !wants_most || f->newest_first);
  const char *sql = l->merges ? SQL_MERGED[f->newest_first]
                    : id      ? SQL_BY_ID[f->newest_first]
                              : SQL_ALL;
  /* msg_local_has_table would miss a table that another connection has just created. */
  bool exists;
  int rc = msg_local_has_row(s, "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_run'",
                             &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_bound(s, sql, &l->stmt, err, "tiiitti", s->queue,
                       (msg_clock_now_ms() + 1) << MSG_LOCAL_RUN_BITS, f->from_ms, f->to_ms,
                       l->topic, id, (int64_t)f->outcome);
  if (rc == MSG_OK && !l->merges)
    omit_columns(l->stmt, f);
  if (rc == MSG_OK)
    rc = msg_local_row(s, l->stmt, err);
  l->on_row = rc == MSG_OK;
  if (!l->on_row)
    finish(l);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_history_find(msg_session *base, const msg_run_filter *filter, msg_runs **out,
                           msg_err *err) {
  static const struct msg_runs_ops ops = {listing_next, listing_close};
  listing *l = msg_zalloc(sizeof *l);
  if (!l)
    return msg_err_nomem(err);
  *l = (listing){{&ops}, (msg_local_session *)base, *filter, .topic = msg_strdup(filter->topic)};
  if (filter->id)
    msg_oid_hex(filter->id, l->id);
  int rc = filter->topic && !l->topic ? msg_err_nomem(err)
                                      : msg_local_read(l->s, "runs", open_listing, l, err);
  if (rc == MSG_OK)
    *out = &l->base;
  else
    listing_close(&l->base);
  return rc;
}

static int remove_run(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "DELETE FROM @.msg_store_run"
                            " WHERE seq = CAST(?1 AS INTEGER) AND id = ?2 AND queue = ?3";
  const msg_run *run = arg;
  int64_t removed = 0;
  bool exists = false;
  int rc = msg_local_has_table(s, "msg_store_run", &exists, err);
  if (rc == MSG_OK && exists)
    rc = msg_local_exec(s, sql, &removed, err, "tdt", run->key, &run->id, s->queue);
  return rc == MSG_OK && removed == 0 ? msg_err_set(err, MSG_NOTFOUND, "the run is gone") : rc;
}

int msg_local_history_remove(msg_session *base, const msg_oid *id, const char *key, msg_err *err) {
  msg_run run = {.id = *id, .key = key};
  return msg_local_write((msg_local_session *)base, "delete", true, remove_run, &run, err);
}
