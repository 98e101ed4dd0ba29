/* feed.c - a file has no log, so each look compares one snapshot with what was reported before.
 * A job's runs and its count of attempts tell what has happened to it between two looks. */
#include "store/local/watch/feed.h"

#include <stdio.h>

#include "base/mem.h"
#include "base/notify.h"
#include "store/local/db/reading.h"
#include "store/local/db/reset.h"
#include "store/local/lifecycle/lease.h"

/* A job that was dated this long before the previous look may have been imported with attempts. */
#define IMPORTED_MS 1000
/* A waiting feed pauses this many times as long as its last look took, to leave the file free. */
#define PAUSE_FACTOR 4

typedef struct local_feed {
  msg_feed base;
  msg_notify *notify; /* This is NULL without a file. */
  int64_t poll_pause_ms;
  int64_t seq, missing; /* The messages up to `seq` were reported, apart from so many. */
  bool has_looked;      /* The last look was complete, so the next one may wait. */
  int64_t looked_ms;    /* The last complete look began at this time. */
  int64_t resumes_ms;   /* The pause after it ends at this monotonic time. */
  const sqlite3 *db;    /* Unless this is NULL, that look has found `version` on this connection. */
  unsigned version;
  /* These belong to the current look. */
  msg_feed_sink *sink;
  int64_t now_ms;
  bool has_runs;
} local_feed;

static void report(const local_feed *f, msg_feed_change change) {
  f->sink->report(f->sink, &change);
}

/* --- runs ---------------------------------------------------------------------------------- */

static bool is_reported(const msg_run *run, const msg_feed_job *job) {
  if (run->started_ms != job->since_ms)
    return run->started_ms < job->since_ms;
  return run->attempt + (job->state == MSG_FEED_CLAIMED) <= job->attempts;
}

static void report_run(const local_feed *f, const msg_run *run, msg_feed_job *job) {
  static const enum msg_feed_kind ENDINGS[] = {[MSG_OUTCOME_DONE] = MSG_FEED_DONE,
                                               [MSG_OUTCOME_DEAD] = MSG_FEED_DEAD,
                                               [MSG_OUTCOME_CANCELLED] = MSG_FEED_CLAIMED};
  msg_feed_change c = {MSG_FEED_CLAIMED,        run->id,
                       run->started_ms,         .topic = run->topic,
                       .actor = run->node,      .since_ms = run->started_ms,
                       .attempts = run->attempt};
  report(f, c);
  job->since_ms = run->started_ms;
  job->attempts = run->attempt;
  job->refunded = 0;
  job->state = c.kind = ENDINGS[run->outcome];
  c.at_ms = run->finished_ms;
  report(f, c);
}

/* Reports the new attempts of a job. For a job without an id, it reports those that have finished
 * any job since the previous look. */
static int report_runs(msg_local_session *s, const local_feed *f, msg_feed_job *job, msg_err *err) {
  if (!f->has_runs)
    return MSG_OK;
  msg_run_filter filter = MSG_RUN_FILTER_INIT;
  filter.unused = MSG_RUN_PAYLOAD;
  if (msg_oid_is_zero(&job->id)) {
    filter.outcome = MSG_OUTCOME_DONE;
    filter.from_ms = f->looked_ms;
  } else {
    filter.id = &job->id;
  }
  msg_runs *runs;
  msg_run run;
  int rc = s->base.ops->history.find(&s->base, &filter, &runs, err);
  if (rc != MSG_OK)
    return rc;
  while ((filter.id || !f->sink->is_full) && (rc = runs->ops->next(runs, &run, err)) == MSG_OK)
    if (run.started_ms && (!filter.id || !is_reported(&run, job)))
      report_run(f, &run, job);
  runs->ops->close(runs);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* --- jobs ---------------------------------------------------------------------------------- */

/* Reads the present state of a job as a change, which borrows from *stmt and *claim. */
static int read_job(msg_local_session *s, sqlite3_stmt **stmt, msg_message *claim,
                    msg_feed_change *c, msg_err *err) {
  /* clang-format off */
  static const char sql[] = "SELECT topic, state = 7, " MSG_LOCAL_HELD("lease") ", attempts"
                            " FROM @.msg_store_message AS m WHERE seq = ?1";
  /* clang-format on */
  static const char sql_attempts[] = "SELECT " MSG_LOCAL_CLAIM("attempts", "?1");
  int rc = msg_local_bound(s, sql, stmt, err, "i", c->place);
  if (rc != MSG_OK || (rc = msg_local_row(s, *stmt, err)) != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  if (!(c->topic = (const char *)sqlite3_column_text(*stmt, 0)))
    return msg_err_nomem(err);
  const int64_t lease = sqlite3_column_int64(*stmt, 2);
  c->kind = sqlite3_column_int(*stmt, 1) ? MSG_FEED_DEAD : MSG_FEED_WAITING;
  c->attempts = sqlite3_column_int(*stmt, 3);
  if (!lease)
    return MSG_OK;
  int64_t attempts;
  if ((rc = msg_local_lease_show(s, lease, claim, err)) != MSG_OK ||
      (rc = msg_local_number(s, sql_attempts, &attempts, err, "i", c->place)) != MSG_OK)
    return rc;
  c->kind = MSG_FEED_CLAIMED;
  c->attempts = (int32_t)attempts;
  c->actor = claim->owner;
  c->at_ms = c->since_ms = claim->since_ms;
  return MSG_OK;
}

/* An attempt without a run has left only its count, so its owner and times are unknown. */
static int report_job(msg_local_session *s, const local_feed *f, msg_feed_job *job,
                      const msg_feed_change *now, msg_err *err) {
  if (now->topic)
    report(f, (msg_feed_change){MSG_FEED_TOPIC, job->id, .topic = now->topic});
  const bool is_claimed = now->kind == MSG_FEED_CLAIMED;
  if (now->kind == job->state &&
      (now->kind == MSG_FEED_DEAD || now->attempts == job->attempts - job->refunded) &&
      (!is_claimed || now->since_ms == job->since_ms))
    return MSG_OK;
  const int rc = report_runs(s, f, job, err);
  if (rc != MSG_OK || job->state == MSG_FEED_DONE)
    return rc;
  for (int32_t n = job->attempts - job->refunded; n < now->attempts - is_claimed; n++)
    report(f, (msg_feed_change){MSG_FEED_CLAIMED, job->id, now->at_ms, .since_ms = job->since_ms,
                                .attempts = ++job->attempts});
  report(f, *now);
  return MSG_OK;
}

/* A job whose state is DONE is not known to the engine, and only its present claim is reported. */
static int compare_job(msg_local_session *s, const local_feed *f, msg_feed_job job, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  msg_message claim = MSG_MESSAGE_INIT;
  msg_feed_change now = {MSG_FEED_DELETED, job.id, f->now_ms, .place = job.place};
  int rc = read_job(s, &stmt, &claim, &now, err);
  if (rc == MSG_OK && job.state == MSG_FEED_DONE)
    report(f, now);
  else if (rc == MSG_OK)
    rc = report_job(s, f, &job, &now, err);
  msg_local_done(s, stmt);
  msg_free(claim.owner);
  return rc;
}

static int compare_remembered(msg_local_session *s, const local_feed *f, msg_err *err) {
  size_t n;
  msg_feed_job *jobs = f->sink->list(f->sink, &n);
  if (!jobs)
    return msg_err_nomem(err);
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = compare_job(s, f, jobs[i], err);
  msg_free(jobs);
  return rc;
}

/* This finds the jobs that the engine does not remember. */
static int report_new_claims(msg_local_session *s, const local_feed *f, msg_err *err) {
  /* clang-format off */
  static const char sql[] =
      "SELECT seq, " MSG_LOCAL_MESSAGE("id", "j.seq") " FROM @.msg_store_claim AS j"
      " WHERE seq BETWEEN ?1 AND ?2 AND " MSG_LOCAL_CLAIM("since", "j.lease") " >= ?3"
      " AND " MSG_LOCAL_MESSAGE("queue", "j.seq") " = ?4";
  /* clang-format on */
  sqlite3_stmt *stmt;
  int rc = msg_local_bound(s, sql, &stmt, err, "iiit", INT64_C(1), f->seq, f->looked_ms, s->queue);
  while (rc == MSG_OK && !f->sink->is_full && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    msg_feed_job job = {.state = MSG_FEED_DONE, .place = sqlite3_column_int64(stmt, 0)};
    if (msg_oid_parse((const char *)sqlite3_column_text(stmt, 1), &job.id))
      rc = compare_job(s, f, job, err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* --- new messages -------------------------------------------------------------------------- */

static int report_message(msg_local_session *s, local_feed *f, sqlite3_stmt *row, msg_err *err) {
  msg_message m;
  /* A delayed broadcast keeps that state here until it gets its second seq. */
  int rc = msg_local_read_row(row, 0, &m, err);
  if (rc != MSG_OK)
    return rc;
  const bool is_imported = m.timestamp_ms < f->looked_ms - IMPORTED_MS;
  const bool has_changed = m.exclusive && (m.attempts > 0 || m.state == MSG_STATE_DEAD);
  const msg_feed_job job = {m.id,
                            MSG_FEED_WAITING,
                            m.seq,
                            m.timestamp_ms,
                            is_imported ? m.attempts - (m.state == MSG_STATE_CLAIMED) : 0,
                            0};
  report(f, (msg_feed_change){MSG_FEED_STORED, m.id, .place = m.seq, .message = &m,
                              .since_ms = job.since_ms, .attempts = job.attempts});
  msg_message_clear(&m);
  return has_changed ? compare_job(s, f, job, err) : MSG_OK;
}

/* All queues of the file share the numbers, so the rows of the others are counted too. */
static int report_messages(msg_local_session *s, local_feed *f, int64_t last, msg_err *err) {
  static const char sql[] =
      "SELECT " MSG_LOCAL_COLUMNS ", queue = ?3"
      " FROM @.msg_store_message AS m NOT INDEXED WHERE seq BETWEEN ?1 AND ?2 ORDER BY seq";
  sqlite3_stmt *stmt;
  int rc = msg_local_bound(s, sql, &stmt, err, "iit", f->seq + 1, last, s->queue);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const int64_t seq = sqlite3_column_int64(stmt, 0);
    f->missing += seq - f->seq - 1;
    f->seq = seq;
    if (sqlite3_column_int(stmt, sqlite3_column_count(stmt) - 1))
      rc = report_message(s, f, stmt, err);
    if (rc == MSG_NOMEM)
      f->missing++;
    if ((f->sink->is_behind = f->sink->is_full))
      break;
  }
  msg_local_done(s, stmt);
  if (rc != MSG_NOTFOUND)
    return rc;
  if (last > f->seq) {
    f->missing += last - f->seq;
    f->seq = last;
  }
  return MSG_OK;
}

static int report_gap(msg_local_session *s, local_feed *f, msg_err *err) {
  char text[96];
  snprintf(text, sizeof text, "%lld %s of any topic came and went between two looks",
           (long long)f->missing, f->missing == 1 ? "message" : "messages");
  report(f, (msg_feed_change){MSG_FEED_GAP, .text = text});
  f->missing = 0;
  return report_runs(s, f, &(msg_feed_job){0}, err);
}

/* --- looking ------------------------------------------------------------------------------- */

static int read_last_seq(msg_local_session *s, void *seq, msg_err *err) {
  return msg_local_number(s, "SELECT " MSG_LOCAL_LAST_SEQ, seq, err, "");
}

static int look(msg_local_session *s, void *arg, msg_err *err) {
  local_feed *f = arg;
  unsigned version = 0;
  sqlite3_file_control(s->db, s->schema_raw, SQLITE_FCNTL_DATA_VERSION, &version);
  if (f->db == s->db && f->version == version)
    return MSG_OK;
  int64_t last;
  int rc = read_last_seq(s, &last, err);
  if (rc != MSG_OK)
    return rc;
  if (last < f->seq) {
    report(f, (msg_feed_change){MSG_FEED_LOST, .text = "the store was reset or restored"});
    return MSG_OK;
  }
  if ((rc = msg_local_has_table(s, "msg_store_run", &f->has_runs, err)) != MSG_OK ||
      (rc = compare_remembered(s, f, err)) != MSG_OK ||
      (rc = report_new_claims(s, f, err)) != MSG_OK ||
      (rc = report_messages(s, f, last, err)) != MSG_OK ||
      (f->missing > 0 && (rc = report_gap(s, f, err)) != MSG_OK))
    return rc;
  f->db = f->sink->is_behind ? NULL : s->db;
  f->version = version;
  return MSG_OK;
}

static void wait_for_commit(const local_feed *f, int64_t wait_ms) {
  wait_ms = wait_ms < f->poll_pause_ms ? wait_ms : f->poll_pause_ms;
  int64_t pause_ms = f->notify ? f->resumes_ms - msg_clock_mono_ms() : wait_ms;
  pause_ms = pause_ms < 0 ? 0 : pause_ms < wait_ms ? pause_ms : wait_ms;
  if (pause_ms > 0)
    msg_clock_sleep_ms(pause_ms);
  if (f->notify)
    msg_notify_wait(f->notify, wait_ms - pause_ms);
}

int msg_local_feed_read(msg_session *session, msg_feed *feed, int64_t wait_ms, msg_feed_sink *sink,
                        msg_err *err) {
  local_feed *f = (local_feed *)feed;
  wait_for_commit(f, f->has_looked ? wait_ms : 0);
  const int64_t began_ms = msg_clock_mono_ms();
  f->sink = sink;
  f->now_ms = msg_clock_now_ms();
  const int rc = msg_local_read((msg_local_session *)session, "watch", look, f, err);
  const int64_t ended_ms = msg_clock_mono_ms();
  f->resumes_ms = ended_ms + PAUSE_FACTOR * (ended_ms - began_ms - 1);
  f->has_looked = rc == MSG_OK && !sink->is_behind;
  if (f->has_looked)
    f->looked_ms = f->now_ms;
  return rc;
}

/* --- life ---------------------------------------------------------------------------------- */

static void feed_close(msg_feed *feed) {
  msg_notify_free(((local_feed *)feed)->notify);
  msg_free(feed);
}

int msg_local_feed_open(msg_session *session, const msg_settings *settings,
                        const msg_pattern *pattern, msg_feed **out, msg_err *err) {
  msg_local_session *s = (msg_local_session *)session;
  (void)pattern;
  local_feed *f = msg_alloc(sizeof *f);
  if (!f)
    return msg_err_nomem(err);
  *f = (local_feed){
      {feed_close}, .poll_pause_ms = settings->poll_pause_ms, .looked_ms = msg_clock_now_ms()};
  int rc = msg_local_read(s, "watch", read_last_seq, &f->seq, err);
  if (rc == MSG_OK && s->store->path[0])
    rc = msg_notify_new(s->store->path, &s->store->id, f->poll_pause_ms, &f->notify, err);
  if (rc == MSG_OK)
    *out = &f->base;
  else
    feed_close(&f->base);
  return rc;
}
