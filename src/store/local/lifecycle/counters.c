/* A queue is counted while it has a row with an empty topic, whose value is the number of its
 * topics. Each of those topics has a row for figure 0. */
#include "store/local/lifecycle/counters.h"

#include <string.h>

#include "store/local/db/reading.h"

const char msg_local_counters_sql[] =
    "CREATE TABLE IF NOT EXISTS @.msg_store_counter(queue TEXT NOT NULL, figure INTEGER NOT NULL,"
    " topic TEXT NOT NULL, value INTEGER NOT NULL, PRIMARY KEY(queue, figure, topic))"
    " WITHOUT ROWID";
/* OR IGNORE spares SQLite a statement journal. */
static const char SQL_ADD[] = "UPDATE OR IGNORE @.msg_store_counter SET value = value + ?4"
                              " WHERE queue = ?1 AND figure = ?2 AND topic = ?3";
static const char SQL_UPSERT[] = "INSERT INTO @.msg_store_counter VALUES(?1, ?2, ?3, ?4)"
                                 " ON CONFLICT DO UPDATE SET value = value + ?4";
static const char SQL_TOPICS[] =
    "SELECT value, (SELECT 1 FROM @.msg_store_counter WHERE queue = ?1 AND figure = 0"
    " AND topic = ?2) FROM @.msg_store_counter WHERE queue = ?1 AND figure = 0 AND topic = ''";

int msg_local_has_counters(msg_local_session *s, bool *out, msg_err *err) {
  return msg_local_has_table(s, "msg_store_counter", out, err);
}

int msg_local_is_counting(msg_local_session *s, bool *out, msg_err *err) {
  int rc = msg_local_has_counters(s, out, err);
  if (rc != MSG_OK || !*out || s->counters_seen)
    return rc;
  rc = msg_local_has_row(s, "SELECT 1 FROM @.msg_store_counter", out, err);
  s->counters_seen = *out;
  return rc == MSG_AUTH ? MSG_OK : rc;
}

static int upsert(msg_local_session *s, const char *queue, const char *topic, int figure, int64_t n,
                  msg_err *err) {
  return msg_local_exec(s, SQL_UPSERT, NULL, err, "titi", queue, (int64_t)figure, topic, n);
}

static int add_counter(msg_local_session *s, const char *queue, const char *topic, int figure,
                       int64_t n, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  bool enabled = false;
  int rc = msg_local_bound(s, SQL_TOPICS, &stmt, err, "tt", queue, topic);
  if (rc == MSG_OK)
    rc = msg_local_step(s, stmt, &enabled, err);
  bool is_new = enabled && !sqlite3_column_int(stmt, 1);
  bool is_full = enabled && sqlite3_column_int64(stmt, 0) >= MSG_TALLY_TOPICS;
  msg_local_done(s, stmt);
  if (rc != MSG_OK || !enabled)
    return rc;
  if (is_new && is_full)
    topic = MSG_TALLY_OTHERS;
  else if (is_new && (rc = upsert(s, queue, "", 0, 1, err)) == MSG_OK)
    rc = upsert(s, queue, topic, 0, 0, err);
  return rc == MSG_OK ? upsert(s, queue, topic, figure, n, err) : rc;
}

int msg_local_count(msg_local_session *s, const char *queue, const char *topic, int figure,
                    int64_t n, msg_err *err) {
  bool exists = false;
  int64_t changed = 0;
  int rc = n > 0 ? msg_local_is_counting(s, &exists, err) : MSG_OK;
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_exec(s, SQL_ADD, &changed, err, "titi", queue, (int64_t)figure, topic, n);
  if (rc == MSG_OK && changed == 0)
    rc = add_counter(s, queue, topic, figure, n, err);
  /* Switching monitoring on must not stop a host whose authorizer does not know the table. */
  return rc == MSG_AUTH ? MSG_OK : rc;
}

int msg_local_count_tally(msg_local_session *s, const char *queue, const msg_tally *t,
                          msg_err *err) {
  int rc = t->nomem ? msg_err_nomem(err) : MSG_OK;
  for (size_t i = 0; i < t->n; i++)
    for (int figure = 0; rc == MSG_OK && figure < MSG_FIGURE_COUNT; figure++)
      rc = msg_local_count(s, queue, t->rows[i]->topic, figure, t->rows[i]->figure[figure], err);
  return rc;
}

int msg_local_count_sent(msg_local_session *s, const msg_put *items, size_t n, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < n;) {
    const char *topic = items[i].message->topic;
    int64_t sent = 0;
    for (; i < n && strcmp(items[i].message->topic, topic) == 0; i++)
      sent += !items[i].existed;
    rc = msg_local_count(s, s->queue, topic, MSG_FIGURE_SENT, sent, err);
  }
  return rc;
}

int msg_local_count_waits(msg_local_session *s, const msg_list *claimed, size_t from,
                          msg_err *err) {
  msg_tally waits = {0};
  bool exists = false;
  int rc = msg_local_is_counting(s, &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  msg_tally_add_waits(&waits, claimed, from);
  rc = msg_local_count_tally(s, s->queue, &waits, err);
  msg_tally_clear(&waits);
  return rc;
}

int msg_local_count_acked(msg_local_session *s, int64_t first, int64_t last, msg_err *err) {
  static const char sql[] =
      "SELECT topic FROM @.msg_store_message NOT INDEXED WHERE seq BETWEEN ?1 AND ?2";
  sqlite3_stmt *stmt = NULL;
  msg_tally acked = {0};
  bool exists = false;
  int rc = msg_local_is_counting(s, &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_bound(s, sql, &stmt, err, "ii", first, last);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    if (topic)
      msg_tally_add(&acked, topic, MSG_FIGURE_ACKED, 1);
    else
      rc = msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  if (rc == MSG_NOTFOUND)
    rc = msg_local_count_tally(s, s->queue, &acked, err);
  msg_tally_clear(&acked);
  return rc;
}

static int enable(msg_local_session *s, void *arg, msg_err *err) {
  (void)arg;
  s->uncounted_at_ms = 0;
  int rc = msg_local_create_table(s, "msg_store_counter", msg_local_counters_sql, err);
  return rc == MSG_OK ? upsert(s, s->queue, "", 0, 0, err) : rc;
}

static int disable(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "DELETE FROM @.msg_store_counter WHERE queue = ?1";
  bool exists = false;
  (void)arg;
  int rc = msg_local_has_counters(s, &exists, err);
  return rc == MSG_OK && exists ? msg_local_exec(s, sql, NULL, err, "t", s->queue) : rc;
}

int msg_local_counters_enable(msg_session *base, bool enabled, msg_err *err) {
  return msg_local_write((msg_local_session *)base, "monitor", true, enabled ? enable : disable,
                         NULL, err);
}

static int add_tally(msg_local_session *s, void *tally, msg_err *err) {
  return msg_local_count_tally(s, s->queue, tally, err);
}

int msg_local_counters_add(msg_session *base, const msg_tally *t, msg_err *err) {
  msg_tally borrowed = *t;
  return msg_local_quiet_write((msg_local_session *)base, "count", true, add_tally, &borrowed, err);
}

typedef struct totals {
  bool enabled;
  msg_tally *tally;
} totals;

static int read_totals(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "SELECT topic, figure, value FROM @.msg_store_counter"
                            " WHERE queue = ?1 AND figure >= 0 AND figure < ?2";
  totals *out = arg;
  sqlite3_stmt *stmt = NULL;
  bool exists = false;
  msg_tally_clear(out->tally);
  int rc = msg_local_has_counters(s, &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_bound(s, sql, &stmt, err, "ti", s->queue, (int64_t)MSG_FIGURE_COUNT);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    if (topic && topic[0])
      msg_tally_add(out->tally, topic, sqlite3_column_int(stmt, 1), sqlite3_column_int64(stmt, 2));
    else
      out->enabled = true;
    if (!topic || out->tally->nomem)
      rc = msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_counters_read(msg_session *base, bool *enabled, msg_tally *out, msg_err *err) {
  totals found = {.tally = out};
  int rc = msg_local_read((msg_local_session *)base, "monitor", read_totals, &found, err);
  *enabled = found.enabled;
  return rc;
}

static int replace_totals(msg_local_session *s, const msg_tally *t, msg_err *err) {
  int64_t named = (int64_t)t->n - (msg_tally_find(t, MSG_TALLY_OTHERS) != NULL);
  int rc = disable(s, NULL, err);
  if (rc == MSG_OK)
    rc = upsert(s, s->queue, "", 0, named, err);
  for (size_t i = 0; i < t->n; i++)
    for (int figure = 0; rc == MSG_OK && figure < MSG_FIGURE_COUNT; figure++)
      if (figure == 0 || t->rows[i]->figure[figure] > 0)
        rc = upsert(s, s->queue, t->rows[i]->topic, figure, t->rows[i]->figure[figure], err);
  return rc;
}

static int fold_totals(msg_local_session *s, void *idle, msg_err *err) {
  msg_tally tally = {0};
  totals found = {.tally = &tally};
  int rc = read_totals(s, &found, err);
  if (rc == MSG_OK && found.enabled && msg_tally_fold(&tally, idle))
    rc = replace_totals(s, &tally, err);
  else if (tally.nomem)
    rc = msg_err_nomem(err);
  msg_tally_clear(&tally);
  return rc;
}

int msg_local_counters_fold(msg_session *base, const msg_tally *idle, msg_err *err) {
  msg_tally borrowed = *idle;
  return msg_local_quiet_write((msg_local_session *)base, "monitor", true, fold_totals, &borrowed,
                               err);
}
