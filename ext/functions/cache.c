/* cache.c - the msg_cache functions: their arguments, and the SQL on the application's tables. */
#include "engine/cache/cache.h"

#include <string.h>

#include "base/patience.h"
#include "ext/connection/state.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"

/* ---- msg_cache_invalidate ---- */

/* Morphium expects every id as a JSON string. */
static int append_id(void *list, const char *key, const msg_value *id, bool is_bool, msg_err *err) {
  msg_str *ids = list;
  (void)key;
  msg_str_append(ids, ids->n ? "," : "[");
  if (id->type == MSG_INT && !is_bool) {
    msg_str_appendf(ids, "\"%lld\"", (long long)id->i);
  } else if (id->type == MSG_REAL && id->r > -0x1p53 && id->r < 0x1p53 &&
             id->r == (double)(int64_t)id->r) {
    msg_str_appendf(ids, "\"%lld\"", (long long)id->r);
  } else if (id->type == MSG_TEXT && !id->json && msg_utf8_valid(id->p, id->n)) {
    msg_str_append_json(ids, id->p);
  } else {
    return msg_err_set(err, MSG_INVALID,
                       "msg_cache_invalidate: an id must be an integer or UTF-8 text without NUL: "
                       "give one id, a JSON array of ids, or none for the whole type");
  }
  return MSG_OK;
}

/* An empty array leaves `ids` empty. */
static int read_ids(const msg_invocation *in, msg_str *ids, msg_err *err) {
  msg_value v = {0};
  int rc = msg_in_value(in, 1, &v, err);
  if (rc != MSG_OK)
    return rc;
  if (v.type == MSG_TEXT && v.p[strspn(v.p, " \t\r\n")] == '[')
    rc = msg_json_array(in->c, &v, "msg_cache_invalidate: ids", append_id, ids, err);
  else
    rc = append_id(ids, NULL, &v, false, err);
  if (ids->n)
    msg_str_append(ids, "]");
  return ids->nomem ? msg_err_nomem(err) : rc;
}

static int read_type(const msg_invocation *in, bool allow_all, const char **type, msg_err *err) {
  int rc = msg_in_text(in, 0, "type", type, err);
  return rc == MSG_OK ? msg_cache_check_type(*type, allow_all, err) : rc;
}

int msg_run_cache_invalidate(msg_invocation *in, msg_err *err) {
  if (in->c->evicting)
    return MSG_OK;
  const char *type;
  bool has_ids = msg_in_has(in, 1);
  msg_str ids = MSG_STR_INIT;
  int rc = read_type(in, !has_ids, &type, err);
  if (rc == MSG_OK && has_ids)
    rc = read_ids(in, &ids, err);
  if (rc == MSG_OK && (!has_ids || ids.n > 0)) {
    msg_opened *o;
    msg_call call;
    msg_oid id;
    rc = msg_in_call(in, NULL, MSG_CALL_SEND, &o, &call, err);
    if (rc == MSG_OK)
      rc = msg_cache_invalidate(o->node, &call, type, ids.s, &id, err);
    if (rc == MSG_OK)
      msg_result_oid(in->ctx, &id);
  }
  msg_str_clear(&ids);
  return rc;
}

/* ---- statements on a cache table ---- */

typedef struct context {
  const msg_invocation *in;
  msg_opened *o;
} context;

/* Run and free `sql`, waiting for a locked file. *row, unless NULL, tells whether it gave a row. */
static int execute(const context *x, char *sql, const char *parameter, bool *row, msg_err *err) {
  msg_connection *c = x->in->c;
  msg_settings settings = {0};
  int rc = sql ? msg_node_settings(x->o->node, &settings, err) : msg_err_nomem(err);
  msg_patience patience = msg_patience_of(settings.busy_timeout_ms);
  msg_settings_clear(&settings);
  while (rc == MSG_OK) {
    sqlite3_stmt *stmt = NULL;
    int step = sqlite3_prepare_v2(c->db, sql, -1, &stmt, NULL);
    bool invalid = step == SQLITE_ERROR;
    if (step == SQLITE_OK && parameter)
      step = sqlite3_bind_text(stmt, 1, parameter, -1, SQLITE_STATIC);
    if (step == SQLITE_OK)
      step = sqlite3_step(stmt);
    if (row)
      *row = step == SQLITE_ROW;
    while (step == SQLITE_ROW)
      step = sqlite3_step(stmt);
    if (invalid)
      rc =
          msg_err_set(err, MSG_INVALID, "%s: %s: a cache needs a writable table and its key column",
                      x->in->name, sqlite3_errmsg(c->db));
    else if (step != SQLITE_DONE)
      rc = msg_sqlite_fail(c->db, step, x->in->name, err);
    bool busy = rc == MSG_BUSY && sqlite3_extended_errcode(c->db) != SQLITE_BUSY_SNAPSHOT;
    sqlite3_finalize(stmt);
    if (!busy)
      break;
    rc = msg_patience_wait(&patience, msg_nested_interrupted(c), x->in->name, err);
  }
  sqlite3_free(sql);
  return rc;
}

/* A rollback brings the deleted rows back, but not always their notices. */
static void rolled_back(const msg_undo_entry *batch) {
  if (batch->opened)
    msg_cache_mark_stale(batch->opened->cache);
}

/* A TEMP trigger could otherwise change the registered tables while they are being applied. */
static int check_not_evicting(const msg_invocation *in, msg_err *err) {
  if (!in->c->evicting)
    return MSG_OK;
  return msg_err_set(err, MSG_MISUSE,
                     "%s: a trigger called it during msg_cache_sync: call it outside the trigger",
                     in->name);
}

/* ---- msg_cache_register, msg_cache_unregister ---- */

/* Quote "table" or "schema.table". The caller frees *out with sqlite3_free. */
static int quote_table(sqlite3 *db, const char *name, char **out, msg_err *err) {
  const char *dot = strchr(name, '.');
  char *schema = sqlite3_mprintf("%.*s", dot ? (int)(dot - name) : 0, name);
  if (!schema)
    return msg_err_nomem(err);
  bool qualified = dot && sqlite3_txn_state(db, schema) >= 0;
  const char *table = qualified ? dot + 1 : name;
  *out = qualified ? sqlite3_mprintf("\"%w\".\"%w\"", schema, table)
                   : sqlite3_mprintf("\"%w\"", table);
  sqlite3_free(schema);
  if (msg_strncasecmp(table, "msg_", strlen("msg_")) == 0)
    return msg_err_set(err, MSG_INVALID,
                       "msg_cache_register: '%s' may be a table of the extension: use a name that "
                       "does not begin with msg_",
                       msg_show(name).s);
  return *out ? MSG_OK : msg_err_nomem(err);
}

int msg_run_cache_register(msg_invocation *in, msg_err *err) {
  const char *type = NULL, *name = NULL, *key = NULL;
  char *table = NULL;
  bool has_rows = false;
  context x = {.in = in};
  msg_call call;
  int rc = check_not_evicting(in, err);
  if (rc == MSG_OK)
    rc = read_type(in, false, &type, err);
  if (rc == MSG_OK)
    rc = msg_in_text(in, 1, "table", &name, err);
  if (rc == MSG_OK)
    rc = msg_in_text(in, 2, "key_column", &key, err);
  if (rc == MSG_OK)
    rc = quote_table(in->c->db, name, &table, err);
  if (rc == MSG_OK)
    rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &x.o, &call, err);
  /* The column is qualified, because SQLite reads an unknown bare name in quotes as a string. */
  if (rc == MSG_OK)
    rc = execute(&x, sqlite3_mprintf("DELETE FROM %s WHERE %s.\"%w\" = NULL", table, table, key),
                 NULL, NULL, err);
  if (rc == MSG_OK)
    rc = execute(&x, sqlite3_mprintf("SELECT 1 FROM %s LIMIT 1", table), NULL, &has_rows, err);
  if (rc == MSG_OK && !x.o->cache)
    rc = msg_cache_new(x.o->node, &x.o->cache, err);
  if (rc == MSG_OK)
    rc = msg_undo_enter(in->c, x.o, rolled_back, NULL, 0, err);
  if (rc == MSG_OK)
    rc = msg_cache_register(x.o->cache, &call, type, table, key, has_rows, err);
  sqlite3_free(table);
  if (rc != MSG_OK && rc != MSG_EXISTS)
    return rc;
  sqlite3_result_int(in->ctx, rc == MSG_OK);
  return MSG_OK;
}

int msg_run_cache_unregister(msg_invocation *in, msg_err *err) {
  const char *type;
  msg_opened *o;
  int rc = check_not_evicting(in, err);
  if (rc == MSG_OK)
    rc = read_type(in, false, &type, err);
  if (rc == MSG_OK)
    rc = msg_connection_node(in->c, NULL, &o, err);
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, msg_cache_unregister(o->cache, type));
  return rc;
}

/* ---- msg_cache_sync ---- */

static int prepare_call(void *arg, enum msg_cache_step step, msg_call *out, msg_err *err) {
  static const enum msg_call_kind KINDS[] = {[MSG_CACHE_POLL] = MSG_CALL_LOOK,
                                             [MSG_CACHE_WAIT] = MSG_CALL_WAIT,
                                             [MSG_CACHE_ANSWER] = MSG_CALL_SEND};
  const context *x = arg;
  return msg_connection_call(x->in->c, x->o, KINDS[step], out, err);
}

/* Each id is tried as text and as an integer, for key columns without affinity. */
#define DELETE_BY_KEY                                                                              \
  "DELETE FROM %s WHERE %s.\"%w\" IN (SELECT iif(numeric AND '' || CAST(atom AS INTEGER) ="        \
  " '' || atom,"                                                                                   \
  " CAST(atom AS INTEGER), '' || atom) FROM json_tree(?1), (SELECT 0 AS numeric UNION ALL SELECT " \
  "1))"

static int evict(void *arg, const char *table, const char *key, const char *ids, msg_err *err) {
  const context *x = arg;
  msg_connection *c = x->in->c;
  int rc = msg_undo_enter(c, x->o, rolled_back, NULL, 0, err);
  if (rc != MSG_OK)
    return rc;
  char *sql = ids ? sqlite3_mprintf(DELETE_BY_KEY, table, table, key)
                  : sqlite3_mprintf("DELETE FROM %s", table);
  c->evicting = true;
  x->o->readers++; /* A trigger must not close the node. */
  rc = execute(x, sql, ids, NULL, err);
  x->o->readers--;
  c->evicting = false;
  return rc;
}

int msg_run_cache_sync(msg_invocation *in, msg_err *err) {
  int64_t timeout_ms = 0, count = 0;
  context x = {.in = in};
  int rc = check_not_evicting(in, err);
  if (rc == MSG_OK)
    rc = msg_in_int(in, 0, "timeout_ms", 0, MSG_DURATION_MAX_MS, &timeout_ms, err);
  if (rc == MSG_OK)
    rc = msg_connection_node(in->c, NULL, &x.o, err);
  if (rc == MSG_OK)
    rc = msg_cache_sync(x.o->cache, &(msg_cache_host){prepare_call, evict, &x}, timeout_ms, &count,
                        err);
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, count);
  return rc;
}
