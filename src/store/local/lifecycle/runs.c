#include "store/local/lifecycle/runs.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/in_transit.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/lease.h"

#define EXPIRES_MAX_MS ((INT64_MAX >> MSG_LOCAL_RUN_BITS) - 1000000)

/* Writers remove up to twice as many rows as they add, so they keep up at any rate. */
enum { PRUNE_EVERY = 128, PRUNE_BATCH = 2 * PRUNE_EVERY, SWEEP_PAUSE_MS = 1000 };

/* The indexes are constraints, because CREATE INDEX would expire the host's statements. NOT NULL
 * would make SQLite keep a statement journal for each insert. A later ending of a claim replaces
 * the run that said it was lost.
 *
 * No statement here asks for a range of seq. SQLite would scan the table for it, if an ANALYZE has
 * seen only one or two rows. */
const char msg_local_runs_sql[] =
    "CREATE TABLE IF NOT EXISTS @.msg_store_run(seq INTEGER PRIMARY KEY ON CONFLICT IGNORE,"
    " id TEXT, token TEXT, queue TEXT, topic TEXT, outcome INTEGER, attempt INTEGER, node TEXT,"
    " sent_at INTEGER, started_at INTEGER, finished_at INTEGER, json INTEGER, error TEXT,"
    " detail TEXT, result, value, UNIQUE(id, token) ON CONFLICT REPLACE,"
    " UNIQUE(queue, topic, outcome, finished_at, seq))";

/* --- removing old runs --------------------------------------------------------------------- */

#define SQL_FIRST "SELECT min(seq) FROM @.msg_store_run NOT INDEXED"

static int prune(msg_local_session *s, void *now_ms, msg_err *err) {
  static const char sql[] = "DELETE FROM @.msg_store_run WHERE seq = (" SQL_FIRST ") AND +seq < ?1";
  int64_t end = (*(int64_t *)now_ms + 1) << MSG_LOCAL_RUN_BITS;
  s->history.added = 0;
  for (int i = 0; i < PRUNE_BATCH; i++) {
    int64_t removed = 0;
    int rc = msg_local_exec(s, sql, &removed, err, "i", end);
    if (rc != MSG_OK || removed == 0)
      return rc;
  }
  s->history.swept_at_ms = 0; /* The next sweep continues. */
  return MSG_OK;
}

int msg_local_runs_sweep(msg_local_session *s, int64_t now_ms, msg_err *err) {
  if (now_ms >= s->history.swept_at_ms && now_ms < s->history.swept_at_ms + SWEEP_PAUSE_MS)
    return MSG_OK;
  s->history.swept_at_ms = now_ms;
  bool exists = false;
  int64_t first = 0;
  int rc = msg_local_has_table(s, "msg_store_run", &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_number(s, SQL_FIRST, &first, err, "");
  if (rc == MSG_OK && first > 0 && first >> MSG_LOCAL_RUN_BITS <= now_ms)
    rc = msg_local_try_write(s, "sweep", true, prune, &now_ms, err);
  return rc == MSG_BUSY || rc == MSG_AUTH ? MSG_OK : rc;
}

/* --- writing one run ----------------------------------------------------------------------- */

/* What the consecutive runs of one call share. */
typedef struct writer {
  const msg_local_ending *ending;
  int64_t lease;
  msg_message claim; /* It has the owner, token and start of that lease. */
} writer;

/* Another session may have taken the number. A huge purge runs over into later milliseconds. */
static int64_t next_seq(msg_local_session *s, int64_t now_ms, int64_t keep_ms) {
  int64_t expires_ms = msg_clock_add(now_ms, keep_ms);
  if (s->history.numbered_at_ms != now_ms)
    s->history.numbered = 0;
  s->history.numbered_at_ms = now_ms;
  return ((expires_ms < EXPIRES_MAX_MS ? expires_ms : EXPIRES_MAX_MS) << MSG_LOCAL_RUN_BITS) +
         s->history.numbered++;
}

static int read_claim(msg_local_session *s, writer *w, int64_t lease, msg_err *err) {
  if (lease == w->lease)
    return MSG_OK;
  w->lease = lease;
  msg_message_clear(&w->claim);
  return lease ? msg_local_lease_show(s, lease, &w->claim, err) : MSG_OK;
}

/* The fields that may be cut, in the order of their parameters. */
enum { ERROR, DETAIL, RESULT, VALUE, FIELDS };

/* The columns that msg_local_runs_add selects. */
enum { SEQ, ID, QUEUE, TOPIC, SENT_AT, LEASE, ATTEMPTS, IN_TRANSIT, JSON, STORED_VALUE };

/* This changes no row if `seq` is taken. */
static int insert(msg_local_session *s, const writer *w, int64_t seq, sqlite3_stmt *job,
                  const msg_value fields[FIELDS], msg_err *err) {
  static const char sql[] = "INSERT INTO @.msg_store_run"
                            " VALUES(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
  const msg_local_ending *e = w->ending;
  const char *id = (const char *)sqlite3_column_text(job, ID);
  const char *queue = (const char *)sqlite3_column_text(job, QUEUE);
  if (!id || !queue)
    return msg_err_nomem(err);
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql, &stmt, err, "ittttiitiiii", seq, id,
                           w->claim.token[0] ? w->claim.token : NULL, queue,
                           sqlite3_column_text(job, TOPIC), (int64_t)e->outcome,
                           e->attempt ? (int64_t)e->attempt : sqlite3_column_int64(job, ATTEMPTS),
                           w->claim.owner, sqlite3_column_int64(job, SENT_AT), w->claim.since_ms,
                           e->now_ms, (int64_t)(fields[VALUE].json + 2 * fields[RESULT].json));
  if (rc != MSG_OK)
    return rc;
  int first = sqlite3_bind_parameter_count(stmt) - FIELDS + 1, code = SQLITE_OK;
  for (int i = 0; code == SQLITE_OK && i < FIELDS; i++)
    code = msg_local_bind_value(stmt, first + i, &fields[i]);
  if (code == SQLITE_OK)
    return msg_local_run(s, stmt, err);
  msg_local_done(s, stmt);
  return msg_local_fail(s, code, s->what, err);
}

/* An authorizer or a trigger of the host can also make SQLite skip the insert. */
static int was_taken(msg_local_session *s, int64_t seq, bool *taken, msg_err *err) {
  static const char sql[] = "SELECT 1 FROM @.msg_store_run WHERE seq = ?1";
  *taken = false;
  if (sqlite3_changes(s->db) > 0)
    return MSG_OK;
  return msg_local_any(s, sql, taken, err, "i", seq);
}

/* A row must stay within the host's SQLITE_LIMIT_LENGTH, even if the file stores UTF-16. */
static size_t field_max(const msg_local_session *s) {
  int max = sqlite3_limit(s->db, SQLITE_LIMIT_LENGTH, -1) / 16;
  if (max < MSG_RUN_FIELD_MIN)
    return MSG_RUN_FIELD_MIN;
  return max < MSG_RUN_FIELD_MAX ? (size_t)max : MSG_RUN_FIELD_MAX;
}

static int add_run(msg_local_session *s, writer *w, sqlite3_stmt *job, int64_t keep_ms,
                   const msg_value *result, msg_err *err) {
  msg_value fields[FIELDS] = {msg_value_text(w->ending->error), msg_value_text(w->ending->detail)};
  if (result)
    fields[RESULT] = *result;
  fields[RESULT].owned = false;
  int rc = msg_local_value(sqlite3_column_value(job, STORED_VALUE), &fields[VALUE], err);
  fields[VALUE].json = sqlite3_column_int(job, JSON) != 0;
  size_t max = field_max(s);
  for (int i = 0; rc == MSG_OK && i < FIELDS; i++)
    rc = (i == DETAIL ? msg_run_truncate_middle : msg_run_truncate)(&fields[i], max, err);
  if (rc != MSG_OK)
    goto done;
  rc = read_claim(s, w, sqlite3_column_int64(job, LEASE), err);
  if (rc != MSG_OK)
    goto done;
  for (bool taken = true; rc == MSG_OK && taken;) {
    int64_t seq = next_seq(s, w->ending->now_ms, keep_ms);
    rc = insert(s, w, seq, job, fields, err);
    if (rc == MSG_OK)
      rc = was_taken(s, seq, &taken, err);
  }
  if (rc == MSG_OK && ++s->history.added >= PRUNE_EVERY)
    rc = prune(s, &(int64_t){w->ending->now_ms}, err);
done:
  for (int i = 0; i < FIELDS; i++)
    msg_value_clear(&fields[i]);
  return rc;
}

/* --- endings ------------------------------------------------------------------------------- */

/* clang-format off */
#define JOBS(condition) \
  "SELECT seq, id, queue, topic, timestamp, " MSG_LOCAL_CLAIM("lease", "m.seq") "," \
  " coalesce(" MSG_LOCAL_CLAIM("attempts", "m.seq") ", attempts)," \
  " state = 7 AND reason IS '" MSG_REASON_IN_TRANSIT "', json, value" \
  " FROM @.msg_store_message AS m " condition " AND exclusive"
/* clang-format on */
static const char SQL_JOB[] = JOBS("WHERE seq = ?2");
static const char SQL_JOBS[] = JOBS("NOT INDEXED WHERE seq BETWEEN ?1 AND ?2");

int msg_local_runs_add(msg_local_session *s, const msg_local_ending *ending, int64_t first,
                       int64_t last, msg_err *err) {
  if (ending->outcome == MSG_OUTCOME_NONE ||
      (!ending->keep_ms && !msg_policies_keep_history(ending->policies)) ||
      (ending->error && strcmp(ending->error, MSG_REASON_IN_TRANSIT) == 0))
    return MSG_OK;
  writer w = {.ending = ending, .claim = MSG_MESSAGE_INIT};
  sqlite3_stmt *job = NULL;
  int rc = msg_local_create_table(s, "msg_store_run", msg_local_runs_sql, err);
  if (rc == MSG_OK)
    rc = msg_local_bound(s, first == last ? SQL_JOB : SQL_JOBS, &job, err, "ii", first, last);
  while (rc == MSG_OK && (rc = msg_local_row(s, job, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(job, TOPIC);
    int64_t keep_ms =
        ending->keep_ms ? ending->keep_ms : msg_policies_keep_ms(ending->policies, topic);
    int64_t at = sqlite3_column_int64(job, SEQ) - first;
    if (!topic)
      rc = msg_err_nomem(err);
    else if (keep_ms > 0 && !sqlite3_column_int(job, IN_TRANSIT))
      rc = add_run(s, &w, job, keep_ms, ending->results ? ending->results[at] : NULL, err);
  }
  msg_local_done(s, job);
  msg_message_clear(&w.claim);
  /* Turning history on must not stop a host whose authorizer does not know the table. */
  return rc == MSG_NOTFOUND || rc == MSG_AUTH ? MSG_OK : rc;
}

/* This SQL is the part of a text that says that its job has expired, and otherwise empty. */
#define EXPIRY_OF(column)                                                                          \
  "iif(" column " GLOB '" MSG_RUN_EXPIRED_WITH "*', '" MSG_RUN_EXPIRED_WITH "', '')"

int msg_local_runs_amend(msg_local_session *s, const msg_settle_item *claim, const msg_settle *how,
                         msg_err *err) {
  static const char sql_run[] =
      "UPDATE @.msg_store_run " MSG_LOCAL_RUNS_BY_ID " SET error = " EXPIRY_OF(
          "error") " || ?4, detail = ?5"
                   " WHERE id = ?1 AND token = ?2 AND queue = ?3"
                   " AND error IN (?6, ?7, 'max_attempts', '" MSG_RUN_LAST_LOST
                   "' || ?6, '" MSG_RUN_LAST_LOST "' || ?7, '" MSG_RUN_EXPIRED_WITH
                   "' || ?6, '" MSG_RUN_EXPIRED_WITH "' || ?7)";
  static const char sql_job[] = "UPDATE @.msg_store_message SET reason = " EXPIRY_OF(
      "reason") " || ?3"
                " WHERE id = ?1 AND queue = ?2 AND state = 7"
                " AND (reason GLOB 'max_attempts*' OR reason GLOB '" MSG_RUN_EXPIRED_WITH "*')"
                " AND (SELECT outcome FROM @.msg_store_run " MSG_LOCAL_RUNS_BY_ID
                " WHERE id = ?1 AND token = ?4) = ?5";
  bool exists = false;
  int rc = msg_local_has_table(s, "msg_store_run", &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  msg_value error = msg_value_text(how->reason), detail = msg_value_text(how->detail);
  int64_t changed = 0;
  rc = msg_run_truncate(&error, field_max(s), err);
  if (rc != MSG_OK || (rc = msg_run_truncate_middle(&detail, field_max(s), err)) != MSG_OK)
    goto done;
  rc = msg_local_exec(s, sql_run, &changed, err, "dtttttt", &claim->id, claim->token, s->queue,
                      error.p, detail.p, MSG_RUN_LEASE_ENDED, MSG_RUN_WORKER_DIED);
  if (rc == MSG_OK && changed > 0)
    rc = msg_local_exec(s, sql_job, NULL, err, "dttti", &claim->id, s->queue, error.p, claim->token,
                        (int64_t)MSG_OUTCOME_DEAD);
done:
  msg_value_clear(&error);
  msg_value_clear(&detail);
  return rc == MSG_AUTH ? MSG_OK : rc;
}

int msg_local_runs_policies(msg_local_session *s, const char *queue, const msg_policies **out,
                            msg_err *err) {
  *out = s->history.policies;
  if (s->history.queue && strcmp(s->history.queue, queue) == 0)
    return MSG_OK;
  *out = NULL;
  msg_local_forget_policies(s);
  bool exists = false;
  int rc = msg_local_has_table(s, "msg_store_record", &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  char *own_queue = s->queue, *other_queue = msg_strdup(queue);
  const char *what = s->what;
  if (!other_queue)
    return msg_err_nomem(err);
  s->queue = other_queue;
  rc = msg_policies_load(&s->base, &s->history.policies, err);
  s->queue = own_queue;
  s->what = what;
  s->history.queue = other_queue;
  *out = s->history.policies;
  return rc == MSG_AUTH ? MSG_OK : rc;
}
