#include "store/local/lifecycle/sets.h"

#include "base/clock.h"
#include "base/mem.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/move.h"

/* ---- the tables ---- */

/* clang-format off */
#define NOTE(column) \
  " INSERT OR IGNORE INTO msg_store_undecided SELECT queue, " column \
  " FROM msg_store_dependency WHERE seq = old.seq AND " column " NOT NULL;"

const char msg_local_sets_sql[] =
    "CREATE TABLE IF NOT EXISTS @.msg_store_dependency(seq INTEGER PRIMARY KEY,"
    " queue TEXT NOT NULL, part_of TEXT, wait_for TEXT, runs_on_failure INTEGER NOT NULL,"
    " dead INTEGER NOT NULL, waiting INTEGER NOT NULL);"
    "CREATE INDEX IF NOT EXISTS @.msg_store_dependency_member"
    " ON msg_store_dependency(queue, part_of, dead) WHERE part_of NOT NULL;"
    "CREATE INDEX IF NOT EXISTS @.msg_store_dependency_waiter"
    " ON msg_store_dependency(queue, wait_for, waiting, runs_on_failure) WHERE wait_for NOT NULL;"
    "CREATE TABLE IF NOT EXISTS @.msg_store_undecided(queue TEXT NOT NULL, name TEXT NOT NULL,"
    " PRIMARY KEY(queue, name)) WITHOUT ROWID;";

/* A dead job gets the offset back, so that it waits again when it is revived. The DELETE
 * removes what is left from a message table that was dropped, and its triggers with it. */
static const char SQL_CREATE_TRIGGERS[] =
    "DELETE FROM @.msg_store_dependency AS d WHERE "
    MSG_LOCAL_MESSAGE(MSG_LOCAL_IN_SETS, "d.seq") " IS NOT TRUE;"

    "CREATE TRIGGER IF NOT EXISTS @.msg_store_dependency_update"
    " AFTER UPDATE OF state ON msg_store_message"
    " WHEN old." MSG_LOCAL_IN_SETS " AND (old.state = 7) <> (new.state = 7) BEGIN"
    NOTE("part_of") NOTE("wait_for")
    " UPDATE msg_store_dependency SET dead = new.state = 7,"
    " waiting = new.state <> 7 AND wait_for NOT NULL WHERE seq = old.seq;"
    " UPDATE msg_store_message SET deliver_at = deliver_at | " MSG_LOCAL_WAIT_OFFSET_SQL
    " WHERE seq = old.seq AND state = 7"
    " AND (SELECT wait_for NOT NULL FROM msg_store_dependency WHERE seq = old.seq); END;"

    "CREATE TRIGGER IF NOT EXISTS @.msg_store_dependency_delete"
    " AFTER DELETE ON msg_store_message WHEN old." MSG_LOCAL_IN_SETS " BEGIN" NOTE("part_of")
    " DELETE FROM msg_store_dependency WHERE seq = old.seq; END;";
/* clang-format on */

/* The search starts at the end of the schema, where the trigger usually is. */
int msg_local_sets_exist(msg_local_session *s, bool *exist, msg_err *err) {
  static const char sql[] = "SELECT 1 FROM @.sqlite_schema"
                            " WHERE name = 'msg_store_dependency_delete' ORDER BY rowid DESC";
  return msg_local_has_row(s, sql, exist, err);
}

static int run_script(msg_local_session *s, msg_err *err) {
  const char *what = "create the tables for dependencies";
  int rc = msg_local_script(s, msg_local_sets_sql, what, err);
  return rc == MSG_OK ? msg_local_script(s, SQL_CREATE_TRIGGERS, what, err) : rc;
}

static int create_tables(msg_local_session *s, msg_err *err) {
  bool exist;
  int rc = msg_local_sets_exist(s, &exist, err);
  return rc != MSG_OK || exist ? rc : msg_local_create(s, run_script, err);
}

/* ---- one job ---- */

int msg_local_sets_add(msg_local_session *s, const msg_message *job, msg_err *err) {
  static const char sql_add[] =
      "INSERT OR REPLACE INTO @.msg_store_dependency SELECT seq, queue, ?2, ?3, ?4, state = 7,"
      " state <> 7 AND ?3 NOT NULL FROM @.msg_store_message INDEXED BY msg_store_message_id"
      " WHERE id = ?1";
  static const char sql_note[] = "INSERT OR IGNORE INTO @.msg_store_undecided VALUES(?1, ?2)";
  /* A new member changes no decision, unless it is the copy of a dead letter. */
  const char *changed = job->state == MSG_STATE_DEAD ? job->part_of : job->wait_for;
  int rc;
  if ((rc = create_tables(s, err)) != MSG_OK ||
      (rc = msg_local_exec(s, sql_add, NULL, err, "dtti", &job->id, job->part_of, job->wait_for,
                           (int64_t)job->runs_on_failure)) != MSG_OK)
    return rc;
  return changed ? msg_local_exec(s, sql_note, NULL, err, "tt", s->queue, changed) : MSG_OK;
}

int msg_local_sets_fill(msg_local_session *s, msg_message *job, msg_err *err) {
  static const char sql[] = "SELECT part_of, wait_for, runs_on_failure, waiting"
                            " FROM @.msg_store_dependency WHERE seq = ?1";
  sqlite3_stmt *stmt = NULL;
  bool row = false, nomem = false;
  int rc = msg_local_bound(s, sql, &stmt, err, "i", job->seq);
  if (rc == MSG_OK && (rc = msg_local_step(s, stmt, &row, err)) == MSG_OK && row) {
    job->part_of = msg_local_column_dup(stmt, 0, &nomem);
    job->wait_for = msg_local_column_dup(stmt, 1, &nomem);
    job->runs_on_failure = sqlite3_column_int(stmt, 2) != 0;
    job->waiting = sqlite3_column_int(stmt, 3) != 0;
  }
  msg_local_done(s, stmt);
  return nomem ? msg_err_nomem(err) : rc;
}

/* ---- removed members ---- */

#define MEMBERS " FROM @.msg_store_dependency INDEXED BY msg_store_dependency_member WHERE "
#define WAITERS " FROM @.msg_store_dependency INDEXED BY msg_store_dependency_waiter WHERE "
#define FAILING "queue = ?1 AND wait_for = ?2 AND waiting = 1 AND runs_on_failure = 0"

static int fail_waiters(msg_local_session *s, const char *queue, const char *set,
                        const msg_oid *member, msg_err *err) {
  static const char sql_waiters[] = "SELECT seq" WAITERS FAILING;
  static const char sql_reason[] = "UPDATE @.msg_store_message SET reason = ?2 WHERE seq = ?1";
  static const char sql_mark[] =
      "UPDATE @.msg_store_dependency"
      " INDEXED BY msg_store_dependency_waiter SET waiting = 2 WHERE " FAILING;
  char *reason = msg_dependency_reason(set, member, true);
  sqlite3_stmt *stmt = NULL;
  int rc =
      reason ? msg_local_bound(s, sql_waiters, &stmt, err, "tt", queue, set) : msg_err_nomem(err);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK)
    rc = msg_local_exec(s, sql_reason, NULL, err, "it", (int64_t)sqlite3_column_int64(stmt, 0),
                        reason);
  msg_local_done(s, stmt);
  msg_free(reason);
  return rc == MSG_NOTFOUND ? msg_local_exec(s, sql_mark, NULL, err, "tt", queue, set) : rc;
}

int msg_local_sets_fail(msg_local_session *s, int64_t first, int64_t last, msg_err *err) {
  /* clang-format off */
  static const char sql[] =
      "SELECT queue, part_of, " MSG_LOCAL_MESSAGE("id", "d.seq") " FROM @.msg_store_dependency AS d"
      " NOT INDEXED WHERE d.seq BETWEEN ?1 AND ?2 AND part_of NOT NULL";
  /* clang-format on */
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_will_change_sets(s, err);
  if (rc == MSG_OK)
    rc = msg_local_bound(s, sql, &stmt, err, "ii", first, last);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *queue = (const char *)sqlite3_column_text(stmt, 0);
    const char *set = (const char *)sqlite3_column_text(stmt, 1);
    const char *hex = (const char *)sqlite3_column_text(stmt, 2);
    msg_oid member = {0};
    if (hex)
      msg_oid_parse(hex, &member);
    rc = queue && set && hex ? fail_waiters(s, queue, set, &member, err) : msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- deciding ---- */

#define FIRST_MEMBER(dead)                                                                         \
  "(SELECT seq" MEMBERS "queue = u.queue AND part_of = u.name AND dead = " dead ")"

typedef struct changed_set {
  char *queue, *name;
  bool has_unfinished, has_dead;
  msg_oid dead; /* This is the oldest dead member. */
} changed_set;

/* Looks at the members of the next undecided set. Returns MSG_NOTFOUND if there is none. */
static int read_next_set(msg_local_session *s, changed_set *set, msg_err *err) {
  /* clang-format off */
  static const char sql[] =
      "SELECT u.queue, u.name, " FIRST_MEMBER("0") " NOT NULL, "
      MSG_LOCAL_MESSAGE("id", FIRST_MEMBER("1")) " FROM @.msg_store_undecided AS u LIMIT 1";
  /* clang-format on */
  sqlite3_stmt *stmt = NULL;
  bool nomem = false;
  int rc = msg_local_stmt(s, sql, &stmt, err);
  if (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    set->queue = msg_local_column_dup(stmt, 0, &nomem);
    set->name = msg_local_column_dup(stmt, 1, &nomem);
    set->has_unfinished = sqlite3_column_int(stmt, 2) != 0;
    char *dead = msg_local_column_dup(stmt, 3, &nomem);
    set->has_dead = dead != NULL;
    if (dead)
      msg_oid_parse(dead, &set->dead);
    msg_free(dead);
  }
  msg_local_done(s, stmt);
  return nomem ? msg_err_nomem(err) : rc;
}

/* Buries the job for `reason`, or releases it if that is NULL. */
static int end_wait(msg_local_session *s, int64_t seq, const char *reason, msg_err *err) {
  static const char sql[] = "UPDATE @.msg_store_dependency SET waiting = 0 WHERE seq = ?1";
  msg_local_item job;
  int rc;
  if ((rc = msg_local_exec(s, sql, NULL, err, "i", seq)) != MSG_OK ||
      (rc = msg_local_item_load(s, seq, &job, err)) != MSG_OK || !job.waiting)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  if (reason)
    return msg_local_item_bury(s, &job, reason, msg_clock_now_ms(), err);
  job.waiting = false;
  return msg_local_item_free(s, &job, msg_clock_now_ms(), err);
}

/* With a rollback journal, a reader can make the host's COMMIT fail, and the transaction may then
 * add members. Flushing takes the exclusive lock, so that no job is released before such a failure.
 */
static int lock_for_commit(msg_local_session *s, bool *locked, msg_err *err) {
  int code = *locked ? SQLITE_OK : sqlite3_db_cacheflush(s->db);
  *locked = true;
  return code == SQLITE_OK ? MSG_OK : msg_local_fail(s, code, "commit", err);
}

/* The waiting jobs are read only if they stop waiting, so a member's ending costs little. */
static int decide_waiters(msg_local_session *s, const changed_set *set, bool runs_on_failure,
                          bool *locked, msg_err *err) {
  static const char sql[] =
      "SELECT seq" WAITERS "queue = ?1 AND wait_for = ?2 AND waiting = 1 AND runs_on_failure = ?3";
  enum msg_decision decision =
      msg_dependency_decide(set->has_unfinished, set->has_dead, runs_on_failure);
  if (decision == MSG_DECISION_WAIT)
    return MSG_OK;
  char *reason = NULL;
  if (decision == MSG_DECISION_FAIL &&
      !(reason = msg_dependency_reason(set->name, &set->dead, false)))
    return msg_err_nomem(err);
  sqlite3_stmt *stmt = NULL;
  msg_local_seqs waiters = {0};
  int rc =
      msg_local_bound(s, sql, &stmt, err, "tti", set->queue, set->name, (int64_t)runs_on_failure);
  if (rc == MSG_OK)
    rc = msg_local_seqs_read(s, stmt, &waiters, err);
  if (rc == MSG_OK && waiters.n > 0)
    rc = lock_for_commit(s, locked, err);
  for (size_t i = 0; rc == MSG_OK && i < waiters.n; i++)
    rc = end_wait(s, waiters.at[i], reason, err);
  msg_free(waiters.at);
  msg_free(reason);
  return rc;
}

/* Buries the next job that msg_local_sets_fail has marked. Returns MSG_NOTFOUND if there is
 * none. */
static int bury_next_failed(msg_local_session *s, const changed_set *set, bool *locked,
                            msg_err *err) {
  /* clang-format off */
  static const char sql[] =
      "SELECT seq, coalesce(" MSG_LOCAL_MESSAGE("reason", "msg_store_dependency.seq") ", '')"
      WAITERS "queue = ?1 AND wait_for = ?2 AND waiting = 2";
  /* clang-format on */
  sqlite3_stmt *stmt = NULL;
  char *reason = NULL;
  int64_t seq = 0;
  bool nomem = false;
  int rc = msg_local_first(s, sql, &stmt, err, "tt", set->queue, set->name);
  if (rc == MSG_OK) {
    seq = sqlite3_column_int64(stmt, 0);
    reason = msg_local_column_dup(stmt, 1, &nomem);
  }
  msg_local_done(s, stmt);
  if (rc == MSG_OK && (rc = lock_for_commit(s, locked, err)) == MSG_OK)
    rc = reason ? end_wait(s, seq, reason, err) : msg_err_nomem(err);
  msg_free(reason);
  return rc;
}

static int bury_failed(msg_local_session *s, const changed_set *set, bool *locked, msg_err *err) {
  int rc = MSG_OK;
  while (rc == MSG_OK)
    rc = bury_next_failed(s, set, locked, err);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* A job that is buried here changes its own set, which a later call then decides. */
static int decide_next_set(msg_local_session *s, bool *locked, msg_err *err) {
  static const char sql[] = "DELETE FROM @.msg_store_undecided WHERE queue = ?1 AND name = ?2";
  changed_set set = {0};
  int rc;
  if ((rc = read_next_set(s, &set, err)) != MSG_OK ||
      (rc = bury_failed(s, &set, locked, err)) != MSG_OK ||
      (rc = decide_waiters(s, &set, false, locked, err)) != MSG_OK ||
      (rc = decide_waiters(s, &set, true, locked, err)) != MSG_OK)
    goto done;
  rc = msg_local_exec(s, sql, NULL, err, "tt", set.queue, set.name);
done:
  msg_free(set.queue);
  msg_free(set.name);
  return rc;
}

int msg_local_sets_decide(msg_local_session *s, bool for_host, msg_err *err) {
  bool exist; /* A rollback to a savepoint may have removed the tables. */
  bool locked = !for_host;
  int rc = msg_local_sets_exist(s, &exist, err);
  while (rc == MSG_OK && exist)
    rc = decide_next_set(s, &locked, err);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_sets_undecided(msg_local_session *s, bool *undecided, msg_err *err) {
  int rc = msg_local_sets_exist(s, undecided, err);
  if (rc != MSG_OK || !*undecided)
    return rc;
  return msg_local_has_row(s, "SELECT 1 FROM @.msg_store_undecided", undecided, err);
}

/* ---- listing ---- */

/* A waiting job whose lifetime has ended is not counted, although no sweep has removed it yet. */
/* clang-format off */
#define SQL_LIST(condition) \
  "SELECT name, sum(unfinished), sum(dead), sum(waiting) FROM (" \
  "SELECT part_of AS name, sum(NOT dead) AS unfinished, sum(dead) AS dead, 0 AS waiting" \
  MEMBERS "queue = ?1 AND part_of " condition " GROUP BY part_of" \
  " UNION ALL SELECT wait_for, 0, 0, count(*)" \
  WAITERS "queue = ?1 AND wait_for " condition " AND waiting > 0 AND " \
  MSG_LOCAL_MESSAGE("delete_at <= ?3", "msg_store_dependency.seq") " IS NOT TRUE" \
  " GROUP BY wait_for) GROUP BY name ORDER BY name"
/* clang-format on */

typedef struct listing {
  const char *name;
  msg_set_fn fn;
  void *arg;
} listing;

static int list_sets(msg_local_session *s, void *arg, msg_err *err) {
  const listing *l = arg;
  sqlite3_stmt *stmt = NULL;
  bool exist;
  int rc = msg_local_sets_exist(s, &exist, err);
  if (rc != MSG_OK || !exist)
    return rc;
  rc = msg_local_bound(s, l->name ? SQL_LIST("= ?2") : SQL_LIST("NOT NULL"), &stmt, err, "tti",
                       s->queue, l->name, msg_clock_now_ms());
  bool row = true;
  while (rc == MSG_OK && (rc = msg_local_step(s, stmt, &row, err)) == MSG_OK && row) {
    msg_set set = {.name = (const char *)sqlite3_column_text(stmt, 0),
                   .unfinished = sqlite3_column_int64(stmt, 1),
                   .dead = sqlite3_column_int64(stmt, 2),
                   .waiting = sqlite3_column_int64(stmt, 3)};
    rc = set.name ? l->fn(l->arg, &set) : msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  return rc;
}

int msg_local_sets_list(msg_session *base, const char *name, msg_set_fn fn, void *arg,
                        msg_err *err) {
  listing l = {name, fn, arg};
  return msg_local_read((msg_local_session *)base, "sets", list_sets, &l, err);
}
