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

#define SELECT(access, condition, order)                                                           \
  "SELECT seq, id, topic, node, error, detail, outcome, attempt, sent_at, started_at,"             \
  " finished_at, json, result, value FROM @.msg_store_run " access                                 \
  " WHERE queue = ?1 AND +seq >= ?2 AND finished_at BETWEEN ?3 AND ?4 AND " condition              \
  " ORDER BY " order
static const char SQL_BY_ID[] =
    SELECT(MSG_LOCAL_RUNS_BY_ID, "id = ?6 AND topic = coalesce(?5, topic)", "finished_at, seq");
static const char SQL_BY_TOPIC[] =
    SELECT(MSG_LOCAL_RUNS_BY_TOPIC, "topic = ?5 AND ?6 IS NULL", "finished_at, seq");
static const char SQL_ALL[] = SELECT("NOT INDEXED", "?6 IS NULL", "seq");

typedef struct listing {
  msg_runs base;
  msg_local_session *s;
  msg_run_filter filter; /* Only `id` and `topic` below are kept of what it points to. */
  char id[MSG_OID_HEX + 1], *topic;
  sqlite3_stmt *stmt; /* It is NULL after the last row. */
  bool on_row;        /* The statement is on a row that was not returned yet. */
} listing;

static void finish(listing *l) {
  msg_local_done(l->s, l->stmt);
  l->stmt = NULL;
}

static int read_run(sqlite3_stmt *stmt, msg_run *out, msg_err *err) {
  const char *text[TEXTS];
  for (int i = 0; i < TEXTS; i++) {
    bool is_null = sqlite3_column_type(stmt, i) == SQLITE_NULL;
    text[i] = (const char *)sqlite3_column_text(stmt, i);
    if (!text[i] && !is_null)
      return msg_err_nomem(err);
  }
  *out = (msg_run){.key = text[SEQ],
                   .topic = text[TOPIC],
                   .node = text[NODE],
                   .attempt = sqlite3_column_int(stmt, ATTEMPT),
                   .outcome = (enum msg_outcome)sqlite3_column_int(stmt, OUTCOME),
                   .sent_ms = sqlite3_column_int64(stmt, SENT_AT),
                   .started_ms = sqlite3_column_int64(stmt, STARTED_AT),
                   .finished_ms = sqlite3_column_int64(stmt, FINISHED_AT),
                   .error = text[ERROR],
                   .detail = text[DETAIL]};
  if (!text[ID] || !msg_oid_parse(text[ID], &out->id))
    return msg_err_set(err, MSG_CORRUPT,
                       "the run with seq %s has no valid id: delete the row from msg_store_run",
                       text[SEQ]);
  int rc = msg_local_column_value(stmt, VALUE, &out->value, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_column_value(stmt, RESULT, &out->result, err);
  unsigned json = (unsigned)sqlite3_column_int(stmt, JSON);
  out->value.json = json & 1U;
  out->result.json = json & 2U;
  return rc;
}

static int listing_next(msg_runs *base, msg_run *out, msg_err *err) {
  listing *l = (listing *)base;
  if (!l->stmt)
    return MSG_NOTFOUND;
  l->s->what = "runs";
  int rc = l->on_row ? MSG_OK : msg_local_row(l->s, l->stmt, err);
  l->on_row = false;
  if (rc == MSG_OK)
    return read_run(l->stmt, out, err);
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
  const char *sql = l->topic ? SQL_BY_TOPIC : SQL_ALL, *id = l->id[0] ? l->id : NULL;
  /* msg_local_has_table would miss a table that another connection has just created. */
  bool exists;
  int rc = msg_local_has_row(s, "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_run'",
                             &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_bound(s, id ? SQL_BY_ID : sql, &l->stmt, err, "tiiitt", s->queue,
                       (msg_clock_now_ms() + 1) << MSG_LOCAL_RUN_BITS, l->filter.from_ms,
                       l->filter.to_ms, l->topic, id);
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
