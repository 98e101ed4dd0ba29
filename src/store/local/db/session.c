/* session.c - a session's life, and its statements. */
#include "store/local/db/local.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/local/db/horizon.h"

/* ---- statements ---- */

/* The slot that holds `sql`, else the free one it would take, else MSG_LOCAL_SLOTS. */
static size_t slot_of(const msg_local_session *s, const char *sql) {
  size_t at = ((uintptr_t)sql >> 3) % MSG_LOCAL_SLOTS;
  for (size_t i = 0; i < MSG_LOCAL_SLOTS; i++) {
    if (s->slot_sql[at] == sql || !s->slot_sql[at])
      return at;
    at = (at + 1) % MSG_LOCAL_SLOTS;
  }
  return MSG_LOCAL_SLOTS;
}

static int prepare(msg_local_session *s, const char *sql, unsigned flags, sqlite3_stmt **out,
                   msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  const int code = msg_schema_prepare(s->db, s->schema, sql, flags, &stmt);
  int rc = code == SQLITE_OK ? MSG_OK : msg_local_fail(s, code, s->what, err);
  if (rc == MSG_OK && (s->own || (rc = msg_local_check_compiled(s, sql, err)) == MSG_OK))
    *out = stmt;
  else
    sqlite3_finalize(stmt);
  return rc;
}

static void check_out(msg_local_session *s, size_t at) {
  s->slot_busy[at] = true;
  s->slots_busy++;
  s->slot_last = at;
}

int msg_local_stmt(msg_local_session *s, const char *sql, sqlite3_stmt **out, msg_err *err) {
  size_t at = slot_of(s, sql);
  bool keep = at < MSG_LOCAL_SLOTS && !s->slot_busy[at];
  if (keep && s->slot[at]) {
    check_out(s, at);
    *out = s->slot[at];
    return MSG_OK;
  }
  int rc = prepare(s, sql, keep ? SQLITE_PREPARE_PERSISTENT : 0, out, err);
  if (rc == MSG_OK && keep) {
    s->slot[at] = *out;
    s->slot_sql[at] = sql;
    s->newest = NULL;
    check_out(s, at);
  }
  return rc;
}

/* A host without the deprecated function shows it by running the statement; one that may not run is
 * taken to be expired. The static library cannot know whether its host has that function. */
static bool is_expired(sqlite3_stmt *stmt, bool may_run) {
#ifndef SQLITE_CORE
  if (sqlite3_api->expired)
    return sqlite3_expired(stmt) != 0;
#endif
  if (!may_run)
    return true;
  bool ran = sqlite3_step(stmt) == SQLITE_ROW;
  sqlite3_reset(stmt);
  return !ran || sqlite3_stmt_status(stmt, SQLITE_STMTSTATUS_REPREPARE, 1) > 0;
}

static void drop(msg_local_session *s, size_t at) {
  sqlite3_finalize(s->slot[at]);
  s->slot[at] = NULL;
  s->newest = NULL;
}

static bool is_kept(const msg_local_session *s, const sqlite3_stmt *stmt) {
  size_t i = 0;
  while (i < MSG_LOCAL_SLOTS && s->slot[i] != stmt)
    i++;
  return i < MSG_LOCAL_SLOTS;
}

void msg_local_find_kept(msg_local_session *s) {
  size_t n = 0, most = 0;
  sqlite3_stmt *first = NULL, *at = NULL;
  while ((at = sqlite3_next_stmt(s->db, at)) != NULL) {
    n = is_kept(s, at) ? n + 1 : 0;
    if (n == 1)
      first = at;
    if (n > most) {
      most = n;
      s->newest = first;
      s->oldest = at;
    }
  }
}

int msg_local_ready(msg_local_session *s, const char *sql, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  size_t at = slot_of(s, sql);
  if (at < MSG_LOCAL_SLOTS && s->slot[at] && !s->slot_busy[at]) {
    if (!is_expired(s->slot[at], false))
      return MSG_OK;
    drop(s, at);
  }
  int rc = msg_local_stmt(s, sql, &stmt, err);
  msg_local_done(s, stmt);
  return rc;
}

bool msg_local_unchanged(msg_session *lent) {
  static const char sql[] = "SELECT 'as it was compiled'";
  msg_local_session *s = (msg_local_session *)lent;
  sqlite3_stmt *stmt = NULL;
  size_t at = slot_of(s, sql);
  if (at == MSG_LOCAL_SLOTS)
    return false;
  if (s->slot[at] && !is_expired(s->slot[at], true))
    return true;
  if (!s->slot[at]) { /* What is kept so far was compiled under an unchecked authorizer. */
    msg_local_session_release(lent);
    s->rights_deferred = false;
  }
  drop(s, at);
  if (msg_local_stmt(s, sql, &stmt, NULL) == MSG_OK)
    msg_local_done(s, stmt);
  return false;
}

void msg_local_done(msg_local_session *s, sqlite3_stmt *stmt) {
  if (!stmt)
    return;
  size_t i = s->slot_last; /* mostly what was taken last comes back first */
  if (s->slot[i] != stmt)
    for (i = 0; i < MSG_LOCAL_SLOTS && s->slot[i] != stmt;)
      i++;
  if (i == MSG_LOCAL_SLOTS) {
    sqlite3_finalize(stmt);
    return;
  }
  sqlite3_reset(stmt);
  if (sqlite3_bind_parameter_count(stmt) > 0)
    sqlite3_clear_bindings(stmt);
  s->slot_busy[i] = false;
  s->slots_busy--;
}

/* A progress handler of the host's may stop a statement behind its last instruction: SQLite reports
 * an interrupt of what is done, and stays. Any other interrupt of a statement that runs and writes
 * rolls the whole transaction back. */
static bool is_done(sqlite3 *db, sqlite3_stmt *stmt, int runs_before) {
  return !sqlite3_stmt_readonly(stmt) && sqlite3_column_count(stmt) == 0 &&
         !sqlite3_get_autocommit(db) &&
         sqlite3_stmt_status(stmt, SQLITE_STMTSTATUS_RUN, 0) != runs_before;
}

int msg_local_step(msg_local_session *s, sqlite3_stmt *stmt, bool *row, msg_err *err) {
  int runs = sqlite3_stmt_status(stmt, SQLITE_STMTSTATUS_RUN, 0);
  int rc = sqlite3_step(stmt);
  if (rc == SQLITE_INTERRUPT && is_done(s->db, stmt, runs))
    rc = SQLITE_DONE;
  if (rc != SQLITE_ROW && rc != SQLITE_DONE)
    return msg_local_fail(s, rc, s->what, err);
  *row = rc == SQLITE_ROW;
  return MSG_OK;
}

int msg_local_run(msg_local_session *s, sqlite3_stmt *stmt, msg_err *err) {
  bool row = true;
  int rc = MSG_OK;
  while (rc == MSG_OK && row)
    rc = msg_local_step(s, stmt, &row, err);
  msg_local_done(s, stmt);
  return rc;
}

/* ---- binding ---- */

int msg_local_bind_text(sqlite3_stmt *stmt, int i, const char *text) {
  if (!text)
    return sqlite3_bind_null(stmt, i);
  return sqlite3_bind_text64(stmt, i, text, strlen(text), SQLITE_STATIC, SQLITE_UTF8);
}

int msg_local_bind_oid(sqlite3_stmt *stmt, int i, const msg_oid *id, char hex[MSG_OID_HEX + 1]) {
  msg_oid_hex(id, hex);
  return sqlite3_bind_text(stmt, i, hex, MSG_OID_HEX, SQLITE_STATIC);
}

int msg_local_bind_value(sqlite3_stmt *stmt, int i, const msg_value *v) {
  switch (v->type) {
  case MSG_INT: return sqlite3_bind_int64(stmt, i, v->i);
  case MSG_REAL: return sqlite3_bind_double(stmt, i, v->r);
  case MSG_TEXT: return sqlite3_bind_text64(stmt, i, v->p, v->n, SQLITE_STATIC, SQLITE_UTF8);
  case MSG_BLOB:
    if (v->n == 0)
      return sqlite3_bind_zeroblob(stmt, i, 0);
    return sqlite3_bind_blob64(stmt, i, v->p, v->n, SQLITE_STATIC);
  case MSG_NULL: break;
  }
  return sqlite3_bind_null(stmt, i);
}

int msg_local_value(sqlite3_value *v, msg_value *out, msg_err *err) {
  const int type = sqlite3_value_type(v);
  *out = (msg_value){0};
  if (type == SQLITE_INTEGER)
    *out = msg_value_int(sqlite3_value_int64(v));
  if (type == SQLITE_FLOAT)
    *out = (msg_value){.type = MSG_REAL, .r = sqlite3_value_double(v)};
  if (type != SQLITE_TEXT && type != SQLITE_BLOB)
    return MSG_OK;
  out->type = type == SQLITE_TEXT ? MSG_TEXT : MSG_BLOB;
  out->p = (char *)(type == SQLITE_TEXT ? sqlite3_value_text(v) : sqlite3_value_blob(v));
  out->n = (size_t)sqlite3_value_bytes(v);
  return !out->p && (type == SQLITE_TEXT || out->n > 0) ? msg_err_nomem(err) : MSG_OK;
}

int msg_local_has_table(msg_local_session *s, const char *name, bool *out, msg_err *err) {
  int rc =
      sqlite3_table_column_metadata(s->db, s->schema_raw, name, NULL, NULL, NULL, NULL, NULL, NULL);
  *out = rc == SQLITE_OK;
  return rc == SQLITE_NOMEM ? msg_err_nomem(err) : MSG_OK;
}

int msg_local_schema_state(msg_local_session *s, enum msg_schema_state *out, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  bool row = false;
  int rc = msg_local_stmt(s, MSG_LOCAL_SQL_VERSION, &stmt, err);
  if (rc == MSG_OK)
    rc = msg_local_step(s, stmt, &row, err);
  if (rc == MSG_OK)
    rc = msg_schema_judge(sqlite3_column_int64(stmt, 0), out, err);
  msg_local_done(s, stmt);
  if (rc != MSG_OK && s->vanished) {
    s->vanished = false;
    *out = MSG_SCHEMA_NONE;
    return MSG_OK;
  }
  return rc;
}

/* ---- life ---- */

int msg_local_session_open(msg_store *store, msg_host *host, const char *queue,
                           const msg_settings *settings, msg_session **out, msg_err *err) {
  msg_local_session *s = msg_zalloc(sizeof *s);
  if (!s)
    return msg_err_nomem(err);
  s->store = (msg_local_store *)store;
  s->host = host;
  s->own = host == NULL;
  s->what = "open";
  s->busy_timeout_ms = settings->busy_timeout_ms;
  s->participant_timeout_ms = settings->participant_timeout_ms;
  s->schema_raw = msg_strdup(host ? host->schema : "main");
  s->schema = s->schema_raw ? msg_schema_quote(s->schema_raw) : NULL;
  s->queue = msg_strdup(queue);
  int rc = MSG_OK;
  if (!s->schema || !s->queue)
    rc = msg_err_nomem(err);
  else if (host)
    s->db = host->db;
  else
    rc = msg_local_connect(s->store, true, &s->db, err);
  if (rc == MSG_OK && s->own)
    rc = msg_local_habits_init(s, err);
  if (rc != MSG_OK) {
    msg_local_session_close(&s->base);
    return rc;
  }
  *out = &s->base;
  return MSG_OK;
}

void msg_local_session_release(msg_session *session) {
  msg_local_session *s = (msg_local_session *)session;
  for (size_t i = 0; i < MSG_LOCAL_SLOTS; i++) {
    if (s->slot_busy[i])
      continue; /* in use further up the stack: finalized by the next release */
    drop(s, i);
    s->slot_sql[i] = NULL;
  }
  s->schema_known = false;
}

void msg_local_forget_policies(msg_local_session *s) {
  msg_policies_release(s->history.policies);
  msg_free(s->history.queue);
  s->history.policies = NULL;
  s->history.queue = NULL;
}

void msg_local_session_close(msg_session *session) {
  msg_local_session *s = (msg_local_session *)session;
  if (!s)
    return;
  msg_local_session_release(session);
  msg_local_horizons_free(s);
  msg_str_clear(&s->lifetimes.fixed_ids);
  msg_local_audience_clear(&s->node_listeners);
  msg_local_audience_clear(&s->queue_listeners);
  msg_subscriptions_release(s->subscriptions.set);
  msg_local_forget_policies(s);
  if (s->own)
    sqlite3_close_v2(s->db);
  msg_free(s->schema);
  msg_free(s->schema_raw);
  msg_free(s->queue);
  msg_free(s);
}

bool msg_local_interrupted(const msg_local_session *s) {
  return s->host && s->host->interrupted && s->host->interrupted(s->host->arg);
}
