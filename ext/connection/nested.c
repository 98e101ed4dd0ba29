#include "ext/connection/nested.h"

#include <stdio.h>
#include <string.h>

#include "base/patience.h"
#include "ext/connection/state.h"

#define BUSY_TIMEOUT_DEFAULT_MS 5000 /* while no node is open */

/* Escaped NULs of JSON text as json() spells it, times six: of all, less those that lie deeper. */
#define PLAIN(x) "replace(" x ", '\\\\', '')"
#define NULS(x)  "length(" PLAIN(x) ") - length(replace(" PLAIN(x) ", '\\u0000', ''))"
#define OWN_NULS                                                                                   \
  "SELECT " NULS("j") " - coalesce(sum(CASE WHEN type IN ('object', 'array') THEN " NULS(          \
      "value") " END), 0) FROM (SELECT json(json_remove(?1, '$.value')) AS j), json_each(j)"

static const char *const SQL[MSG_NESTED_COUNT] = {
    [MSG_NESTED_PROBE] = "SELECT 1",
    [MSG_NESTED_TEMP] = "SELECT 1 FROM temp.sqlite_schema LIMIT 1",
    [MSG_NESTED_MAIN_VERSION] = "PRAGMA main.schema_version",
    [MSG_NESTED_TEMP_VERSION] = "PRAGMA temp.schema_version",
    [MSG_NESTED_MARKER] = "INSERT INTO temp.msg_outbox(marker) VALUES(1)",
    [MSG_NESTED_EACH] = "SELECT key, type, value FROM json_each(?1)",
    [MSG_NESTED_INNER] = "SELECT key, type, value FROM json_each(?1)",
    [MSG_NESTED_NUL] = OWN_NULS,
    [MSG_NESTED_TYPE] = "SELECT json_type(?1)",
    [MSG_NESTED_QUOTE] = "SELECT json_quote(?1)",
    [MSG_NESTED_JSON] = "SELECT json(?1)",
    [MSG_NESTED_FACT] = "SELECT json_object('item', ?1, 'value', ?2, 'advice', ?3)",
    /* A result that is marked as JSON can be malformed, and is then shown as a string. */
    [MSG_NESTED_STATUS] =
        "SELECT iif(json_valid(?15) AND ?15 <> 'null', json_insert(o, '$.progress', json(?15)),"
        " iif(?17 ISNULL, o, json_insert(o, '$.wait', json_object(?16, ?17, 'until', ?18))))"
        " FROM (SELECT json_object('id', ?1, 'topic', ?2, 'state', ?3, 'attempts', ?4,"
        " 'result', json(iif(?6 AND json_valid(?5), ?5, json_quote(?5))),"
        " 'result_type', iif(?6 AND NOT json_valid(?5), 'text', ?7),"
        " 'truncated', json(iif(?8, 'true', 'false')), 'error', ?9, 'detail', ?10, 'node', ?11,"
        " 'sent_at', ?12, 'started_at', nullif(?13, 0), 'finished_at', nullif(?14, 0)) AS o)",
};

static bool is_scratch(enum msg_nested_sql which) {
  return which >= MSG_NESTED_EACH;
}

/* --- preparing ----------------------------------------------------------------------------- */

static int prepare_once(msg_connection *c, const char *sql, sqlite3_stmt **out, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc =
      sqlite3_prepare_v3(c->db, sql, -1, c->owner_up ? SQLITE_PREPARE_PERSISTENT : 0, &stmt, NULL);
  if (rc != SQLITE_OK)
    return msg_sqlite_fail(c->db, rc, "nested statement", err);
  *out = stmt;
  return MSG_OK;
}

static int64_t busy_timeout_ms(msg_connection *c) {
  msg_settings settings;
  if (!c->current || msg_node_settings(c->current->node, &settings, NULL) != MSG_OK)
    return BUSY_TIMEOUT_DEFAULT_MS;
  int64_t timeout_ms = settings.busy_timeout_ms;
  msg_settings_clear(&settings);
  return timeout_ms;
}

/* The schema must be read first, which a commit of another process forbids for a moment (rollback
 * journal). */
int msg_nested_prepare(msg_connection *c, const char *sql, sqlite3_stmt **out, msg_err *err) {
  msg_patience p = {0};
  for (;;) {
    int rc = prepare_once(c, sql, out, err);
    if (rc != MSG_BUSY)
      return rc;
    if (p.until_ms == 0)
      p = msg_patience_of(busy_timeout_ms(c));
    int waited = msg_patience_wait(&p, msg_nested_interrupted(c), "nested statement", err);
    if (waited != MSG_OK)
      return waited;
  }
}

static int open_scratch(msg_connection *c, msg_err *err) {
  int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_MEMORY |
              SQLITE_OPEN_NOMUTEX | SQLITE_OPEN_PRIVATECACHE;
  sqlite3 *db = NULL;
  int rc = sqlite3_open_v2(":memory:", &db, flags, NULL);
  if (rc == SQLITE_OK) {
    c->nested.scratch = db;
    return MSG_OK;
  }
  rc = db ? msg_sqlite_fail(db, rc, "scratch connection", err) : msg_err_nomem(err);
  sqlite3_close_v2(db);
  return rc;
}

static int prepare_scratch(msg_connection *c, const char *sql, sqlite3_stmt **out, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = c->nested.scratch ? MSG_OK : open_scratch(c, err);
  if (rc != MSG_OK)
    return rc;
  rc = sqlite3_prepare_v3(c->nested.scratch, sql, -1, SQLITE_PREPARE_PERSISTENT, &stmt, NULL);
  if (rc != SQLITE_OK)
    return msg_sqlite_fail(c->nested.scratch, rc, "JSON", err);
  *out = stmt;
  return MSG_OK;
}

/* The probe itself does not wait. */
static int prepare_fixed(msg_connection *c, enum msg_nested_sql which, sqlite3_stmt **out,
                         msg_err *err) {
  if (is_scratch(which))
    return prepare_scratch(c, SQL[which], out, err);
  return which == MSG_NESTED_PROBE ? prepare_once(c, SQL[which], out, err)
                                   : msg_nested_prepare(c, SQL[which], out, err);
}

/* --- keeping ------------------------------------------------------------------------------- */

/* Compiling connects the table. It is not run: that would read main, which inside a statement of
 * the host stays read until that ends. Where it is refused (a locked file, an authorizer) nothing
 * is kept; the verb itself says why. */
int msg_nested_connect_owner(msg_connection *c, msg_err *err) {
  if (c->owner_up)
    return MSG_OK;
  msg_err own = MSG_ERR_INIT;
  sqlite3_stmt *stmt = NULL;
  int rc = sqlite3_prepare_v2(c->db, "SELECT 1 FROM main.msg_owner", -1, &stmt, NULL);
  rc = rc == SQLITE_OK ? MSG_OK : msg_sqlite_fail(c->db, rc, "nested statement", &own);
  sqlite3_finalize(stmt);
  if (rc != MSG_NOMEM && rc != MSG_INTERRUPTED)
    return MSG_OK;
  return msg_err_copy(err, rc, &own);
}

int msg_nested_take(msg_connection *c, enum msg_nested_sql which, sqlite3_stmt **out,
                    msg_err *err) {
  if (which == MSG_NESTED_EACH && c->nested.fixed[which].busy)
    which = MSG_NESTED_INNER;
  msg_kept *kept = &c->nested.fixed[which];
  if (kept->busy)
    return prepare_fixed(c, which, out, err);
  if (!kept->stmt) {
    int rc = prepare_fixed(c, which, &kept->stmt, err);
    if (rc != MSG_OK)
      return rc;
  }
  kept->busy = true;
  *out = kept->stmt;
  return MSG_OK;
}

/* The slot that holds stmt, NULL if it is for one use. */
static msg_kept *slot_of(msg_nested *n, const sqlite3_stmt *stmt) {
  for (size_t i = 0; i < MSG_NESTED_COUNT; i++)
    if (n->fixed[i].stmt == stmt)
      return &n->fixed[i];
  for (size_t i = 0; i < MSG_NESTED_SHAPES; i++)
    if (n->shape[i].stmt == stmt)
      return &n->shape[i];
  return NULL;
}

static void drop(msg_kept *kept) {
  sqlite3_stmt *stmt = kept->stmt;
  *kept = (msg_kept){0};
  sqlite3_finalize(stmt); /* This can disconnect a table, which drops the kept statements again. */
}

void msg_nested_give(msg_connection *c, sqlite3_stmt *stmt) {
  if (!stmt)
    return;
  msg_kept *kept = slot_of(&c->nested, stmt);
  if (!kept) {
    sqlite3_finalize(stmt);
    return;
  }
  kept->busy = false;
  bool on_host = sqlite3_db_handle(stmt) == c->db;
  if ((on_host && !c->owner_up) ||
      (kept == &c->nested.fixed[MSG_NESTED_MARKER] && !c->keeps_marker)) {
    drop(kept);
    return;
  }
  sqlite3_reset(stmt);
  if (!on_host) /* the others have no parameters */
    sqlite3_clear_bindings(stmt);
}

int msg_nested_fail(sqlite3_stmt *stmt, int sqlite_rc, const char *what, msg_err *err) {
  return msg_sqlite_fail(sqlite3_db_handle(stmt), sqlite_rc, what, err);
}

sqlite3_stmt *msg_nested_shape(msg_connection *c, unsigned mask) {
  msg_nested *n = &c->nested;
  for (size_t i = 0; i < MSG_NESTED_SHAPES; i++) {
    if (!n->shape[i].stmt || n->shape_mask[i] != mask)
      continue;
    if (n->shape[i].busy)
      return NULL;
    n->shape[i].busy = true;
    return n->shape[i].stmt;
  }
  return NULL;
}

/* Makes room for a new shape; NULL when that one is in use. */
static msg_kept *free_shape(msg_nested *n, unsigned mask) {
  for (size_t i = 0; i < MSG_NESTED_SHAPES; i++)
    if (n->shape[i].stmt && n->shape_mask[i] == mask)
      return NULL;
  unsigned i = n->shape_next++ % MSG_NESTED_SHAPES;
  if (n->shape[i].busy)
    return NULL;
  drop(&n->shape[i]);
  n->shape_mask[i] = mask;
  return &n->shape[i];
}

int msg_nested_new_shape(msg_connection *c, unsigned mask, const char *sql, sqlite3_stmt **out,
                         msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = prepare_scratch(c, sql, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  msg_kept *kept = free_shape(&c->nested, mask);
  if (kept)
    *kept = (msg_kept){stmt, true};
  *out = stmt;
  return MSG_OK;
}

/* --- interrupt ----------------------------------------------------------------------------- */

void msg_nested_note_failure(msg_connection *c, int rc, msg_err *err) {
  err->rc = rc;
  if (rc == MSG_BACKEND && err->native == SQLITE_ERROR && msg_nested_interrupted(c))
    msg_err_set(err, MSG_INTERRUPTED, "the call was interrupted");
  c->last_native_error = err->native;
}

bool msg_nested_interrupted(void *connection) {
  msg_connection *c = connection;
  sqlite3_stmt *stmt;
#if SQLITE_VERSION_NUMBER >= 3041000
  if (sqlite3_libversion_number() >= 3041000)
    return sqlite3_is_interrupted(c->db) != 0;
#endif
  int rc = msg_nested_take(c, MSG_NESTED_PROBE, &stmt, NULL);
  if (rc != MSG_OK)
    return rc == MSG_INTERRUPTED;
  rc = sqlite3_step(stmt);
  msg_nested_give(c, stmt);
  return rc == SQLITE_INTERRUPT;
}

/* --- on the host --------------------------------------------------------------------------- */

int msg_nested_exec(msg_connection *c, const char *sql, msg_err *err) {
  int rc = sqlite3_exec(c->db, sql, NULL, NULL, NULL);
  return rc == SQLITE_OK ? MSG_OK : msg_sqlite_fail(c->db, rc, "nested statement", err);
}

int msg_nested_text(msg_connection *c, const char *sql, char *out, size_t size, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = msg_nested_prepare(c, sql, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  const char *text = NULL;
  int step = sqlite3_step(stmt);
  if (step == SQLITE_ROW)
    text = (const char *)sqlite3_column_text(stmt, 0);
  if (step == SQLITE_ROW && !text && sqlite3_errcode(c->db) == SQLITE_NOMEM)
    step = SQLITE_NOMEM;
  snprintf(out, size, "%s", text ? text : "");
  if (step != SQLITE_ROW && step != SQLITE_DONE)
    rc = msg_sqlite_fail(c->db, step, "nested statement", err);
  sqlite3_finalize(stmt);
  return rc;
}

/* --- releasing ----------------------------------------------------------------------------- */

void msg_nested_release(msg_connection *c) {
  for (int i = 0; i < MSG_NESTED_EACH; i++)
    if (!c->nested.fixed[i].busy)
      drop(&c->nested.fixed[i]);
}

void msg_nested_close(msg_connection *c) {
  for (size_t i = 0; i < MSG_NESTED_COUNT; i++)
    drop(&c->nested.fixed[i]);
  for (size_t i = 0; i < MSG_NESTED_SHAPES; i++)
    drop(&c->nested.shape[i]);
  sqlite3_close_v2(c->nested.scratch);
  c->nested.scratch = NULL;
}
