#include "store/local/admin/history.h"

#include "base/clock.h"
#include "base/mem.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/runs.h"

/* clang-format off */
/* After the first two, these are in the order of enum msg_run_member. */
#define COLUMNS                                                                                    \
  "SELECT seq, json, id, topic, value, attempt, node, sent_at, started_at, finished_at, outcome,"  \
  " result, error, detail FROM "
#define WANTED " WHERE queue = ?1 AND +seq >= ?2 AND ?7 IN (0, outcome) AND "
#define BY_ID(order)                                                                               \
  COLUMNS "@.msg_store_run " MSG_LOCAL_RUNS_BY_ID WANTED "finished_at BETWEEN ?3 AND ?4"           \
  " AND id = ?6 AND topic = coalesce(?5, topic) ORDER BY finished_at " order ", seq " order

/* The index orders the runs of each topic and outcome by time. OF_TOPIC and MERGED merge these
 * lists, so a reader that stops early pays only for its rows and for one search in each list. The
 * queue of the recursive query holds the next run of each list. Without the LIMIT, SQLite 3.40 may
 * drop its order. With a join, outdated statistics could make SQLite scan the runs, so both give
 * only the seq, by which the run is read. The plus in `+at` removes that column's affinity, which
 * would make SQLite 3.54 sort all runs of one millisecond to find the next one. */
#define INDEX " FROM @.msg_store_run " MSG_LOCAL_RUNS_BY_TOPIC " WHERE queue = ?1"
#define LIST(outcome)                                                                              \
  "SELECT seq, finished_at" INDEX " AND topic = ?5 AND outcome = " #outcome " AND +seq >= ?2"      \
  " AND ?7 IN (0, " #outcome ") AND finished_at BETWEEN ?3 AND ?4"
#define OF_TOPIC(order)                                                                            \
  LIST(1) " UNION ALL " LIST(2) " UNION ALL " LIST(3) " UNION ALL " LIST(4) " UNION ALL " LIST(5)  \
  " ORDER BY 2 " order ", 1 " order
#define FIRST(column, range, order)                                                                \
  "(SELECT " column INDEX " AND topic = t AND outcome = o AND +seq >= ?2 AND " range               \
  " ORDER BY finished_at " order ", seq " order " LIMIT 1)"
#define NEXT(column, order, beyond, end)                                                           \
  "coalesce(" FIRST(column, "finished_at = +at AND seq " beyond " s", order) ", "                  \
  FIRST(column, "finished_at " beyond " at AND finished_at " end, order) ")"
#define MERGED(order, beyond, end)                                                                 \
  "WITH RECURSIVE topics(t) AS (SELECT (SELECT min(topic)" INDEX ")"                               \
  " UNION ALL SELECT (SELECT min(topic)" INDEX " AND topic > t) FROM topics"                       \
  " WHERE t NOT NULL), outcomes(o) AS (VALUES (1), (2), (3), (4), (5)),"                           \
  " merged(at, s, t, o) AS (SELECT " FIRST("finished_at", "finished_at BETWEEN ?3 AND ?4", order)  \
  " AS found, " FIRST("seq", "finished_at BETWEEN ?3 AND ?4", order) ", t, o"                      \
  " FROM topics CROSS JOIN outcomes WHERE ?7 IN (0, o) AND found NOT NULL UNION ALL SELECT "       \
  NEXT("finished_at", order, beyond, end) ", " NEXT("seq", order, beyond, end) ", t, o"            \
  " FROM merged WHERE at NOT NULL ORDER BY 1 " order ", 2 " order " LIMIT -1)"                     \
  " SELECT s FROM merged WHERE s NOT NULL"

/* The index of these three is newest_first. */
static const char *const SQL_BY_ID[] = {BY_ID("ASC"), BY_ID("DESC")};
static const char *const SQL_MERGED[] = {MERGED("ASC", ">", "<= ?4"), MERGED("DESC", "<", ">= ?3")};
static const char *const SQL_OF_TOPIC[] = {OF_TOPIC("ASC"), OF_TOPIC("DESC")};
/* These follow the columns that the filter uses. */
static const char FROM_ONE[] = " FROM @.msg_store_run WHERE seq = ?1";
static const char FROM_ALL[] =
    " FROM @.msg_store_run NOT INDEXED" WANTED "finished_at BETWEEN ?3 AND ?4 ORDER BY seq";
/* clang-format on */

typedef struct listing {
  msg_runs base;
  msg_local_session *s;
  msg_run_filter filter; /* Only `id` and `topic` below are kept of what it points to. */
  char id[MSG_OID_HEX + 1], *topic;
  sqlite3_stmt *stmt; /* It is NULL after the last row. */
  bool on_row;        /* The statement is on a row that was not returned yet. */
  sqlite3_stmt *run;  /* Unless this is NULL, it reads the run whose seq `stmt` gives. */
} listing;

static void finish(listing *l) {
  msg_local_done(l->s, l->stmt);
  msg_local_done(l->s, l->run);
  l->stmt = l->run = NULL;
}

static int prepare(listing *l, const char *from, sqlite3_stmt **out, msg_err *err) {
  msg_str sql = MSG_STR_INIT;
  msg_str_append(&sql, "SELECT seq, json");
  for (int i = 0; i < MSG_RUN_KEY; i++)
    if (!(l->filter.unused >> i & 1))
      msg_str_appendf(&sql, ", %s", msg_run_member_name(i));
  msg_str_append(&sql, from);
  return msg_local_prepare(l->s, &sql, out, err);
}

static int read_run(sqlite3_stmt *stmt, unsigned unused, msg_run *out, msg_err *err) {
  msg_value v[MSG_RUN_KEY] = {};
  int rc = MSG_OK;
  for (int i = 0, column = 2; rc == MSG_OK && i < MSG_RUN_KEY; i++)
    if (!(unused >> i & 1))
      rc = msg_local_value(sqlite3_column_value(stmt, column++), &v[i], err);
  *out = (msg_run){.key = (const char *)sqlite3_column_text(stmt, 0),
                   .topic = v[MSG_RUN_TOPIC].p,
                   .node = v[MSG_RUN_NODE].p,
                   .attempt = (int32_t)v[MSG_RUN_ATTEMPT].i,
                   .outcome = (enum msg_outcome)v[MSG_RUN_OUTCOME].i,
                   .sent_ms = v[MSG_RUN_SENT_AT].i,
                   .started_ms = v[MSG_RUN_STARTED_AT].i,
                   .finished_ms = v[MSG_RUN_FINISHED_AT].i,
                   .value = v[MSG_RUN_VALUE],
                   .result = v[MSG_RUN_RESULT],
                   .error = v[MSG_RUN_ERROR].p,
                   .detail = v[MSG_RUN_DETAIL].p};
  if (rc != MSG_OK || !out->key)
    return msg_err_nomem(err);
  if (v[MSG_RUN_ID].type != MSG_TEXT || !msg_oid_parse(v[MSG_RUN_ID].p, &out->id))
    return msg_err_set(err, MSG_CORRUPT,
                       "the run with seq %s has no valid id: delete the row from msg_store_run",
                       out->key);
  const unsigned json = (unsigned)sqlite3_column_int(stmt, 1);
  out->value.json = json & 1U;
  out->result.json = json & 2U;
  return MSG_OK;
}

static int listing_next(msg_runs *base, msg_run *out, msg_err *err) {
  listing *l = (listing *)base;
  if (!l->stmt)
    return MSG_NOTFOUND;
  l->s->what = "runs";
  int rc;
  while ((rc = l->on_row ? MSG_OK : msg_local_row(l->s, l->stmt, err)) == MSG_OK) {
    l->on_row = false;
    if (l->run)
      rc = msg_local_row_at(l->s, l->run, sqlite3_column_int64(l->stmt, 0), err);
    if (rc == MSG_OK)
      return read_run(l->run ? l->run : l->stmt, l->filter.unused, out, err);
    if (rc != MSG_NOTFOUND) /* The host may have deleted the run meanwhile. */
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
  const char *sql = id                               ? SQL_BY_ID[f->newest_first]
                    : l->topic                       ? SQL_OF_TOPIC[f->newest_first]
                    : !wants_most || f->newest_first ? SQL_MERGED[f->newest_first]
                                                     : NULL;
  l->filter.unused &= id ? 0 : ~MSG_RUN_BIT(ID);
  /* msg_local_has_table would miss a table that another connection has just created. */
  bool exists;
  int rc = msg_local_has_row(s, "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_run'",
                             &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = sql ? msg_local_stmt(s, sql, &l->stmt, err) : prepare(l, FROM_ALL, &l->stmt, err);
  if (rc == MSG_OK)
    rc = msg_local_bind(s, l->stmt, err, "tiiitti", s->queue,
                        (msg_clock_now_ms() + 1) << MSG_LOCAL_RUN_BITS, f->from_ms, f->to_ms,
                        l->topic, id, (int64_t)f->outcome);
  if (rc == MSG_OK && (rc = msg_local_row(s, l->stmt, err)) == MSG_OK && sql && !id)
    rc = prepare(l, FROM_ONE, &l->run, err);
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
