/* write.c - reads and writes as the host's transaction allows them, and waiting for locks. */
#include "base/mem.h"
#include "base/patience.h"
#include "store/local/db/damage.h"
#include "store/local/db/file_locks.h"
#include "store/local/db/lifetimes.h"
#include "store/local/db/session.h"
#include "store/local/db/signal.h"

#define UNWIND_MAX 8

static int wait_slice(msg_local_session *s, msg_patience *p, msg_err *err) {
  return msg_patience_wait(p, msg_local_interrupted(s), s->what, err);
}

/* May the same work be tried again? Only while this connection holds nothing of the schema: else
 * the lock it waits for may wait for ours, and a stale snapshot stays stale. */
static bool worth_waiting(const msg_local_session *s, const msg_err *e) {
  return e->rc == MSG_BUSY && sqlite3_txn_state(s->db, s->schema_raw) <= SQLITE_TXN_NONE;
}

/* ---- reading ---- */

int msg_local_readable(msg_local_session *s, bool *exists, msg_err *err) {
  s->what = "read";
  enum msg_schema_state state;
  msg_local_damage damage = {0};
  int rc = msg_local_schema_state(s, &state, err);
  if (rc == MSG_OK && !s->schema_known)
    rc = msg_local_check_tables(s, &damage, err);
  if (rc != MSG_OK)
    return rc;
  if (state == MSG_SCHEMA_OLD) {
    rc = msg_local_write(s, "migrate", true, NULL, NULL, err);
    if (rc != MSG_OK)
      return rc;
  }
  *exists = state != MSG_SCHEMA_NONE && !damage.table;
  return MSG_OK;
}

/* ---- writing ---- */

static int run(msg_local_session *s, const char *sql, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_stmt(s, sql, &stmt, err);
  return rc == MSG_OK ? msg_local_run(s, stmt, err) : rc;
}

/* Ready before they are needed: undoing must not fail for want of memory, or for an interrupt. */
static const char SQL_ROLLBACK[] = "ROLLBACK", SQL_ROLLBACK_TO[] = "ROLLBACK TO msg_write",
                  SQL_RELEASE[] = "RELEASE msg_write", SQL_BEGIN[] = "BEGIN IMMEDIATE";

/* Making the tables expires those, and under an interrupt SQLite compiles nothing with a blank in
 * it. This one counts as writing, and is refused inside a transaction if it ever gets to run. */
static const char SQL_ONE_WORD[] = "VACUUM;";

static int ready_to_undo(msg_local_session *s, msg_err *err) {
  static const char *const all[] = {SQL_ROLLBACK, SQL_ROLLBACK_TO, SQL_RELEASE, SQL_BEGIN};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < sizeof all / sizeof *all; i++)
    rc = msg_local_ready(s, all[i], err);
  return rc;
}

/* Undoes the savepoint, if there is one; where it is the transaction, by ROLLBACK, since its
 * RELEASE could meet the readers again. After some errors SQLite has rolled everything back
 * already. While an interrupt is pending, or after memory ran out inside a statement of the host,
 * no statement runs, these neither; but any such one that would write makes SQLite roll everything
 * back, the host's transaction too, and nothing half done stays open. A progress handler of the
 * host's stops one of them and not the next: then again. */
static void unwind(msg_local_session *s, bool is_transaction) {
  for (int i = 0; i < UNWIND_MAX && !sqlite3_get_autocommit(s->db); i++) {
    msg_err e = MSG_ERR_INIT;
    int rc = run(s, is_transaction ? SQL_ROLLBACK : SQL_ROLLBACK_TO, &e);
    if (rc == MSG_OK && !is_transaction)
      rc = run(s, SQL_RELEASE, &e);
    if (rc != MSG_INTERRUPTED && rc != MSG_NOMEM)
      return;
    if (!sqlite3_get_autocommit(s->db))
      run(s, SQL_BEGIN, &e);
    if (rc == MSG_INTERRUPTED && !sqlite3_get_autocommit(s->db))
      sqlite3_exec(s->db, SQL_ONE_WORD, NULL, NULL, NULL);
  }
}

/* *open stays false where SQLite refuses: a statement of the host is writing, and is the
 * transaction. SAVEPOINT takes no lock, so BUSY has no other meaning here. One that was interrupted
 * may be open. */
static int savepoint(msg_local_session *s, bool is_transaction, bool *open, msg_err *err) {
  msg_err e;
  int rc = ready_to_undo(s, &e);
  if (rc == MSG_OK) {
    rc = run(s, "SAVEPOINT msg_write", &e);
    if (rc == MSG_INTERRUPTED)
      unwind(s, is_transaction);
  }
  *open = rc == MSG_OK;
  if (rc == MSG_OK || rc == MSG_BUSY)
    return MSG_OK;
  return msg_err_copy(err, rc, &e);
}

/* In autocommit RELEASE commits, and may meet readers (rollback journal): the work stays as it is
 * meanwhile. */
static int release(msg_local_session *s, msg_patience *p, msg_err *err) {
  for (;;) {
    msg_err e;
    int rc = run(s, SQL_RELEASE, &e);
    if (rc == MSG_OK)
      return MSG_OK;
    int waited = rc == MSG_BUSY ? wait_slice(s, p, err) : MSG_BUSY;
    if (waited == MSG_INTERRUPTED)
      return waited;
    if (waited != MSG_OK)
      return msg_err_copy(err, rc, &e);
  }
}

/* Creating the tables reads the schema first, after which a transaction could not wait for the
 * lock. This pragma takes it without a table. At most it gives one free page back to the system. */
static int lock_without_tables(msg_local_session *s, msg_err *err) {
  if (sqlite3_txn_state(s->db, s->schema_raw) != SQLITE_TXN_NONE)
    return MSG_OK;
  int rc = msg_local_script(s, "PRAGMA @.incremental_vacuum(1)", s->what, err);
  /* Many authorizers deny all pragmas. The first CREATE reports whether writing is forbidden. */
  return rc == MSG_AUTH || rc == MSG_READONLY ? MSG_OK : rc;
}

/* Takes the write lock by a statement that changes nothing. *missing: there is no store to lock. */
static int lock(msg_local_session *s, bool *missing, msg_err *err) {
  /* SQLite calls no busy handler for a connection that is reading. */
  sqlite3_stmt *reading = NULL;
  bool row;
  int rc = s->tries_only ? msg_local_stmt(s, MSG_LOCAL_SQL_VERSION, &reading, err) : MSG_OK;
  if (reading)
    rc = msg_local_step(s, reading, &row, err);
  if (rc == MSG_OK)
    rc = run(s, "UPDATE @.msg_store SET version = version WHERE 0", err);
  msg_local_done(s, reading);
  s->tries_only = s->tries_only && rc == MSG_BUSY;
  s->try_failed |= s->tries_only;
  if (rc != MSG_OK && s->vanished) {
    s->vanished = false;
    *missing = true;
    return lock_without_tables(s, err);
  }
  return rc;
}

/* Passes over the statements from `newest` to `oldest`. */
static bool is_writing(sqlite3 *db, const sqlite3_stmt *newest, sqlite3_stmt *oldest) {
  sqlite3_stmt *stmt = sqlite3_next_stmt(db, NULL);
  while (stmt && (stmt == newest || !sqlite3_stmt_busy(stmt) || sqlite3_stmt_readonly(stmt)))
    stmt = sqlite3_next_stmt(db, stmt == newest ? oldest : stmt);
  return stmt != NULL;
}

/* A writing statement begins with the write lock of some schema. */
static bool nobody_writes(sqlite3 *db) {
  return sqlite3_txn_state(db, NULL) < SQLITE_TXN_WRITE;
}

/* Tells whether a writing statement of the host is running. The session's own statements need no
 * look, unless one runs further up the stack. */
static bool host_writes(msg_local_session *s) {
  if (s->slots_busy > 0)
    return !nobody_writes(s->db) && is_writing(s->db, NULL, NULL);
  if (!s->newest)
    msg_local_find_kept(s);
  return is_writing(s->db, s->newest, s->oldest);
}

/* Inside BEGIN a failed statement of the host goes back to its own savepoint, which SQLite opens
 * only in the schema it writes itself. An INSERT into a table of ours in temp would leave its first
 * rows here. A nested statement that has a savepoint of its own opens the outer one as well, and
 * only the nested is closed after it. */
static int mark(msg_local_session *s, msg_err *err) {
  if (sqlite3_get_autocommit(s->db) || !host_writes(s))
    return MSG_OK;
  /* If it selected from msg_store, SQLite would open a temporary table for each call. */
  return run(s, "INSERT INTO @.msg_store(version, store_id) SELECT NULL, NULL WHERE 0", err);
}

/* CREATE INDEX expires the statements that undo, and so does a CREATE TABLE that fails. Once memory
 * has run out they cannot be made again. A reading statement that SQLite then finds under way makes
 * it roll everything back. */
static int run_ddl(msg_local_session *s, int (*create)(msg_local_session *, msg_err *),
                   const char *sql, msg_err *err) {
  sqlite3_stmt *reading = NULL;
  bool row;
  int rc = msg_local_stmt(s, "SELECT 1 UNION ALL SELECT 1 FROM @.sqlite_schema", &reading, err);
  if (rc == MSG_OK)
    rc = msg_local_step(s, reading, &row, err);
  if (rc == MSG_OK)
    rc = create ? create(s, err) : run(s, sql, err);
  int ready = ready_to_undo(s, rc == MSG_OK ? err : NULL);
  msg_local_done(s, reading);
  return rc == MSG_OK ? ready : rc;
}

int msg_local_create(msg_local_session *s, int (*create)(msg_local_session *, msg_err *),
                     msg_err *err) {
  return run_ddl(s, create, NULL, err);
}

int msg_local_create_table(msg_local_session *s, const char *name, const char *sql, msg_err *err) {
  bool exists = false;
  const int rc = msg_local_has_table(s, name, &exists, err);
  return rc != MSG_OK || exists ? rc : run_ddl(s, NULL, sql, err);
}

static int make_schema(msg_local_session *s, msg_err *err) {
  return msg_schema_make(s->db, s->schema_raw, err);
}

static int complete_schema(msg_local_session *s, msg_err *err) {
  return msg_schema_complete(s->db, s->schema_raw, err);
}

/* The caller holds the write lock, unless an authorizer has left that to the first CREATE. */
static int ensure_schema(msg_local_session *s, bool missing, msg_err *err) {
  enum msg_schema_state state = MSG_SCHEMA_NONE;
  int rc = missing ? MSG_OK : msg_local_schema_state(s, &state, err);
  if (rc != MSG_OK || s->creates_tables)
    return rc;
  msg_local_damage damage;
  rc = msg_local_check_tables(s, &damage, err);
  /* SQLite cannot drop a table while a statement of the host uses the file. */
  if (rc == MSG_OK && damage.needs_drop)
    return msg_local_damage_error(s, &damage, err);
  if (rc == MSG_OK && (damage.table || state != MSG_SCHEMA_CURRENT))
    rc = msg_local_create(s, damage.table ? complete_schema : make_schema, err);
  if (rc == MSG_OK)
    s->schema_known = true;
  return rc;
}

int msg_local_script(msg_local_session *s, const char *script, const char *what, msg_err *err) {
  char *sql = msg_schema_expand(s->schema, script);
  if (!sql)
    return msg_err_nomem(err);
  int rc = sqlite3_exec(s->db, sql, NULL, NULL, NULL);
  msg_free(sql);
  return rc == SQLITE_OK ? MSG_OK : msg_local_fail(s, rc, what, err);
}

int msg_local_will_change_sets(msg_local_session *s, msg_err *err) {
  int triggers = 1;
  sqlite3_db_config(s->db, SQLITE_DBCONFIG_ENABLE_TRIGGER, -1, &triggers);
  if (!triggers)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "%s: jobs with part_of or wait_for need triggers: turn "
                       "SQLITE_DBCONFIG_ENABLE_TRIGGER on",
                       s->what);
  s->sets_changed = true;
  if (s->owns_transaction || s->own || !s->host->enlist)
    return MSG_OK;
  return s->host->enlist(s->host->arg, err);
}

/* This runs once for each transaction, as close to its commit as possible. A connection of our own
 * does it in its commit hook. */
static int check_locks(msg_local_session *s, msg_err *err) {
  int rc =
      s->locks_unchecked && !s->own ? msg_local_check_locks(s->db, s->schema_raw, err) : MSG_OK;
  s->locks_unchecked = false;
  return rc;
}

/* The flag may be left from a transaction that was rolled back. */
int msg_local_prepare_commit(msg_session *lent, msg_err *err) {
  msg_local_session *s = (msg_local_session *)lent;
  int rc = msg_local_lifetimes_restart(s, err);
  if (rc != MSG_OK)
    return rc;
  if (s->sets_changed && sqlite3_txn_state(s->db, s->schema_raw) == SQLITE_TXN_WRITE) {
    sqlite3_int64 rowid = sqlite3_last_insert_rowid(s->db);
    bool for_host = !s->owns_transaction;
    msg_local_forget_policies(s);
    s->owns_transaction = true; /* It is too late to enlist. */
    rc = s->before_commit(s, for_host, err);
    s->owns_transaction = false;
    sqlite3_set_last_insert_rowid(s->db, rowid);
  }
  s->sets_changed = s->sets_changed && rc != MSG_OK;
  return rc == MSG_OK ? check_locks(s, err) : rc;
}

/* In a savepoint, the write lock taken first. */
static int attempt_many(msg_local_session *s, msg_local_work work, void *arg, msg_patience *p,
                        msg_err *err) {
  bool open = false, missing = false;
  bool is_transaction = sqlite3_get_autocommit(s->db) != 0;
  bool in_statement = !nobody_writes(s->db) && host_writes(s); /* SQLite allows no savepoint. */
  int rc = in_statement ? MSG_OK : savepoint(s, is_transaction, &open, err);
  if (rc != MSG_OK)
    return rc;
  if (!s->schema_known || sqlite3_txn_state(s->db, s->schema_raw) != SQLITE_TXN_WRITE)
    rc = lock(s, &missing, err);
  if (rc == MSG_OK && (missing || !s->schema_known))
    rc = ensure_schema(s, missing, err);
  if (rc == MSG_OK && !open)
    rc = mark(s, err);
  bool commits = is_transaction && open;
  s->owns_transaction |= commits;
  if (rc == MSG_OK && work)
    rc = work(s, arg, err);
  if (rc == MSG_OK && commits)
    rc = msg_local_prepare_commit(&s->base, err);
  s->owns_transaction &= !commits;
  if (rc == MSG_OK && open)
    rc = release(s, p, err);
  if (rc != MSG_OK) {
    s->schema_known = false; /* its creation may be undone with the rest */
    if (open)
      unwind(s, is_transaction);
  }
  return rc;
}

static int attempt(msg_local_session *s, bool many, msg_local_work work, void *arg, msg_patience *p,
                   msg_err *err) {
  if (s->history.queue)
    msg_local_forget_policies(s);
  s->locks_unchecked |= work != NULL;
  /* SQLite refuses to change PRAGMA synchronous inside a transaction. */
  int rc = s->own && sqlite3_get_autocommit(s->db) ? msg_local_habits_keep(s, err) : MSG_OK;
  if (rc == MSG_OK && (many || s->tries_only || !s->schema_known))
    return attempt_many(s, work, arg, p, err);
  if (rc == MSG_OK)
    rc = mark(s, err);
  if (rc == MSG_OK && !msg_local_pinned(s)) /* The statement of `work` commits by itself. */
    rc = check_locks(s, err);
  return rc == MSG_OK ? work(s, arg, err) : rc;
}

/* Retries until it worked, is hopeless or time is out. Fills *e on failure. */
static int persist(msg_local_session *s, bool many, msg_local_work work, void *arg, msg_patience *p,
                   msg_err *e) {
  bool made_again = false;
  for (;;) {
    int rc = attempt(s, many, work, arg, p, e);
    if (rc == MSG_OK)
      return MSG_OK;
    if (s->vanished && !made_again) {
      s->vanished = false;
      made_again = true;
      continue;
    }
    s->vanished = false;
    int waited =
        !(s->tries_only && s->try_failed) && worth_waiting(s, e) ? wait_slice(s, p, e) : MSG_BUSY;
    if (waited != MSG_OK)
      return waited == MSG_INTERRUPTED ? waited : rc;
  }
}

static int write_with(msg_local_session *s, const char *what, bool many, bool signals,
                      msg_local_work work, void *arg, msg_patience *p, msg_err *err) {
  s->what = what;
  /* An interrupt inside the write would roll the host's whole transaction back. */
  if (msg_local_interrupted(s))
    return msg_err_set(err, MSG_INTERRUPTED, "%s: interrupted before anything was written", what);
  sqlite3_int64 rowid = sqlite3_last_insert_rowid(s->db);
  msg_err e;
  int rc = persist(s, many, work, arg, p, &e);
  s->signal_due |= signals && rc == MSG_OK;
  bool follows_commit = false;
  if (rc == MSG_OK)
    rc = msg_local_signal_after_write(s, &follows_commit, &e);
  if (rc == MSG_OK && !follows_commit && !s->owns_transaction)
    rc = check_locks(s, &e);
  sqlite3_set_last_insert_rowid(s->db, rowid);
  if (rc != MSG_OK && err)
    *err = e;
  return rc;
}

int msg_local_write(msg_local_session *s, const char *what, bool many, msg_local_work work,
                    void *arg, msg_err *err) {
  msg_patience p = msg_patience_of(s->busy_timeout_ms);
  return write_with(s, what, many, true, work, arg, &p, err);
}

int msg_local_quiet_write(msg_local_session *s, const char *what, bool many, msg_local_work work,
                          void *arg, msg_err *err) {
  msg_patience p = msg_patience_of(s->busy_timeout_ms);
  return write_with(s, what, many, false, work, arg, &p, err);
}

int msg_local_try_write(msg_local_session *s, const char *what, bool many, msg_local_work work,
                        void *arg, msg_err *err) {
  return write_with(s, what, many, false, work, arg, &(msg_patience){0}, err);
}

bool msg_local_pinned(msg_local_session *s) {
  return !sqlite3_get_autocommit(s->db) || (!nobody_writes(s->db) && host_writes(s));
}

int msg_local_lock(msg_local_session *s, const char *what, msg_err *err) {
  if (!msg_local_pinned(s) || sqlite3_txn_state(s->db, s->schema_raw) == SQLITE_TXN_WRITE)
    return MSG_OK;
  return msg_local_quiet_write(s, what, true, NULL, NULL, err);
}

struct atomic_call {
  msg_atomic_fn fn;
  void *arg;
};

static int run_atomic_call(msg_local_session *s, void *arg, msg_err *err) {
  const struct atomic_call *call = arg;
  err->rc = call->fn(&s->base, call->arg, err);
  return err->rc;
}

int msg_local_atomically(msg_session *base, msg_atomic_fn fn, void *arg, msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  struct atomic_call call = {fn, arg};
  int rc = msg_local_require_rights(s, err);
  return rc == MSG_OK ? msg_local_quiet_write(s, "write", true, run_atomic_call, &call, err) : rc;
}

bool msg_local_blocks_writers(msg_session *base) {
  msg_local_session *s = (msg_local_session *)base;
  return msg_local_pinned(s) || sqlite3_txn_state(s->db, s->schema_raw) != SQLITE_TXN_NONE;
}

void msg_local_hold_leases(msg_session *base, bool hold) {
  ((msg_local_session *)base)->leases_held = hold;
}

bool msg_local_try_lock_only(msg_session *base, bool on) {
  msg_local_session *s = (msg_local_session *)base;
  bool failed = s->try_failed;
  s->tries_only = on;
  s->try_failed = false;
  return failed;
}

int msg_local_lock_now(msg_session *base, msg_err *err) {
  return msg_local_lock((msg_local_session *)base, "write", err);
}
