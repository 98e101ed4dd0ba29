/* msg_policies: one row for each topic or pattern.
 *
 * A store that joins the host's transaction is written at once. For any other store the table keeps
 * the edits until the commit, so that a failed statement or a ROLLBACK changes nothing. */
#include <string.h>

#include "base/mem.h"
#include "base/thread.h"
#include "engine/flow/level.h"
#include "ext/host/values.h"
#include "ext/vtab/flow.h"

typedef struct entry {
  char *topic;
  msg_topic_policy policy;
  /* Only pending edits use the remaining fields. */
  bool removed;
  msg_opened *opened; /* The edit counts among its readers, which keeps the node open. */
  int savepoints; /* The edit was made inside this many of the savepoints that are still open. */
} entry;

typedef struct entries {
  entry *at;
  size_t n, cap;
} entries;

typedef struct policy_table {
  msg_snapshot_table base;
  entries edits;
  int savepoints;
} policy_table;

static int append(entries *list, const char *topic, entry e, msg_err *err) {
  if (msg_grow(&list->at, &list->cap, list->n + 1, sizeof *list->at) != MSG_OK)
    return msg_err_nomem(err);
  e.topic = msg_strdup(topic);
  if (!e.topic)
    return msg_err_nomem(err);
  list->at[list->n++] = e;
  if (e.opened)
    e.opened->readers++;
  return MSG_OK;
}

static void pop(entries *list) {
  entry *last = &list->at[--list->n];
  if (last->opened)
    last->opened->readers--;
  msg_free(last->topic);
}

static void clear(entries *list) {
  while (list->n > 0)
    pop(list);
  msg_free(list->at);
  *list = (entries){0};
}

static entry *find(const entries *list, const char *topic) {
  for (size_t i = 0; topic && i < list->n; i++)
    if (strcmp(list->at[i].topic, topic) == 0)
      return &list->at[i];
  return NULL;
}

/* --- reading ------------------------------------------------------------------------------- */

static int append_record(void *list, const msg_named_record *record, msg_err *err) {
  return append(list, record->name, (entry){.policy = msg_topic_policy_decode(record->body)}, err);
}

/* Reads the stored rows and applies the pending edits to them. */
static int read_entries(const policy_table *t, const msg_opened *o, msg_session *session,
                        entries *out, msg_err *err) {
  const msg_record_range all = {.kind = MSG_POLICY_KIND};
  int rc = session->ops->records.list(session, &all, append_record, out, err);
  for (size_t i = 0; rc == MSG_OK && i < t->edits.n; i++) {
    const entry *edit = &t->edits.at[i];
    if (edit->opened != o)
      continue;
    entry *old = find(out, edit->topic);
    if (old) {
      msg_free(old->topic);
      *old = out->at[--out->n];
    }
    if (!edit->removed)
      rc = append(out, edit->topic, (entry){.policy = edit->policy}, err);
  }
  return rc;
}

static int load(msg_table *table, msg_rows *rows, msg_err *err) {
  entries list = {0};
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(table, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc == MSG_OK)
    rc = read_entries((policy_table *)table, o, call.session, &list, err);
  for (size_t i = 0; rc == MSG_OK && i < list.n; i++) {
    msg_value *row = msg_rows_add(rows);
    if (!row)
      break;
    msg_rows_text(rows, &row[0], list.at[i].topic);
    for (int k = 0; k < MSG_POLICY_COLUMNS; k++)
      row[1 + k] = msg_topic_policy_column(&list.at[i].policy, k);
  }
  clear(&list);
  return rc;
}

/* --- writing ------------------------------------------------------------------------------- */

/* Validates the row of an INSERT, or of an UPDATE of `old`. */
static int read_row(sqlite3_value **columns, const entry *old, const char **topic,
                    msg_topic_policy *policy, msg_err *err) {
  msg_value row[MSG_POLICY_COLUMNS];
  msg_pattern *pattern = NULL;
  int rc = MSG_OK;
  if (old && sqlite3_value_nochange(columns[0]))
    *topic = old->topic;
  else
    rc = msg_arg_text(columns[0], "msg_policies: column topic", topic, err);
  if (rc == MSG_OK)
    rc = msg_pattern_new(*topic, &pattern, err);
  msg_pattern_free(pattern);
  for (int k = 0; rc == MSG_OK && k < MSG_POLICY_COLUMNS; k++) {
    if (old && sqlite3_value_nochange(columns[1 + k]))
      row[k] = msg_topic_policy_column(&old->policy, k);
    else
      rc = msg_value_read(columns[1 + k], &row[k], err);
  }
  return rc == MSG_OK ? msg_topic_policy_from_row(*topic, row, policy, err) : rc;
}

/* A NULL policy removes the row. */
static int store(policy_table *t, msg_opened *o, const msg_call *call, const char *topic,
                 const msg_topic_policy *policy, msg_err *err) {
  if (o->schema) {
    int rc = msg_policies_write(call->session, topic, policy, err);
    return rc == MSG_OK ? msg_level_policy_changed(o->node, call->session, topic, err) : rc;
  }
  entry edit = {.policy = policy ? *policy : msg_topic_policy_none,
                .removed = !policy,
                .opened = o,
                .savepoints = t->savepoints};
  return append(&t->edits, topic, edit, err);
}

static int put_row(policy_table *t, msg_opened *o, const msg_call *call, const char *old_topic,
                   sqlite3_value **columns, msg_err *err) {
  bool replaces = sqlite3_vtab_on_conflict(msg_connection_db(t->base.table.c)) == SQLITE_REPLACE;
  entries list = {0};
  const char *topic = NULL;
  msg_topic_policy policy = msg_topic_policy_none;
  int rc = read_entries(t, o, call->session, &list, err);
  const entry *old = find(&list, old_topic);
  if (rc == MSG_OK)
    rc = old_topic && !old ? MSG_NOTFOUND : read_row(columns, old, &topic, &policy, err);
  const entry *taken = find(&list, topic);
  if (rc == MSG_OK && taken && taken != old && !replaces)
    rc = msg_err_set(err, MSG_EXISTS, "policy '%s' exists already: use UPDATE or INSERT OR REPLACE",
                     msg_show(topic).s);
  if (rc == MSG_OK && !taken && !old && list.n >= MSG_POLICIES_MAX)
    rc = msg_err_set(
        err, MSG_INVALID,
        "policy '%s': a queue has at most %d policies: cover similar topics with a pattern",
        msg_show(topic).s, MSG_POLICIES_MAX);
  if (rc == MSG_OK)
    rc = store(t, o, call, topic, &policy, err);
  if (rc == MSG_OK && old && taken != old)
    rc = store(t, o, call, old_topic, NULL, err);
  clear(&list);
  return rc;
}

static int write_row(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  policy_table *t = (policy_table *)table;
  const char *old_topic = NULL;
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(&t->base.table, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc == MSG_OK && sqlite3_value_type(argv[0]) != SQLITE_NULL)
    rc = msg_arg_text(argv[0], "msg_policies: column topic", &old_topic, err);
  if (rc == MSG_OK)
    rc = argc == 1 ? store(t, o, &call, old_topic, NULL, err)
                   : put_row(t, o, &call, old_topic, argv + 2, err);
  return rc;
}

static int policies_update(sqlite3_vtab *table, int argc, sqlite3_value **argv,
                           sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write_row);
}

/* --- the host's transaction ---------------------------------------------------------------- */

static int policies_sync(sqlite3_vtab *table) {
  policy_table *t = (policy_table *)table;
  msg_err err = MSG_ERR_INIT;
  for (size_t i = 0; err.rc == MSG_OK && i < t->edits.n; i++) {
    const entry *e = &t->edits.at[i];
    err.rc = msg_policies_write(e->opened->session, e->topic, e->removed ? NULL : &e->policy, &err);
  }
  return err.rc == MSG_OK ? SQLITE_OK : msg_vtab_error(table, &err);
}

static int policies_end(sqlite3_vtab *table) {
  policy_table *t = (policy_table *)table;
  clear(&t->edits);
  t->savepoints = 0;
  msg_policies_invalidate();
  return SQLITE_OK;
}

static int policies_savepoint(sqlite3_vtab *table, int number) {
  ((policy_table *)table)->savepoints = number + 1;
  return SQLITE_OK;
}

static int policies_release(sqlite3_vtab *table, int number) {
  policy_table *t = (policy_table *)table;
  t->savepoints = number;
  for (size_t i = t->edits.n; i > 0 && t->edits.at[i - 1].savepoints > number; i--)
    t->edits.at[i - 1].savepoints = number;
  return SQLITE_OK;
}

static int policies_rollback_to(sqlite3_vtab *table, int number) {
  policy_table *t = (policy_table *)table;
  t->savepoints = number + 1;
  while (t->edits.n > 0 && t->edits.at[t->edits.n - 1].savepoints > number)
    pop(&t->edits);
  msg_policies_invalidate();
  return SQLITE_OK;
}

/* --- the module ---------------------------------------------------------------------------- */

static const msg_snapshot_def TABLE = {
    .name = "msg_policies",
    .sql = "CREATE TABLE x(topic TEXT PRIMARY KEY NOT NULL, high_water INTEGER, low_water INTEGER,"
           " on_full TEXT, wait_ms INTEGER, fair INTEGER, paused INTEGER, max_claimed INTEGER,"
           " rate_per_s REAL, max_attempts INTEGER, backoff_ms INTEGER, backoff_max_ms INTEGER)"
           " WITHOUT ROWID",
    .columns = 1 + MSG_POLICY_COLUMNS,
    .load = load,
};

static int policies_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                            sqlite3_vtab **out, char **text) {
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  int rc = msg_table_connect(db, aux, TABLE.sql, sizeof(policy_table), MSG_TABLE_CONSTRAINT, out);
  if (rc == SQLITE_OK)
    ((policy_table *)*out)->base.def = &TABLE;
  return rc;
}

static int policies_disconnect(sqlite3_vtab *table) {
  clear(&((policy_table *)table)->edits);
  return msg_table_disconnect(table);
}

static sqlite3_module module;

static void init_module(void) {
  module = msg_snapshot_module();
  module.iVersion = 2;
  module.xCreate = module.xConnect = policies_connect;
  module.xDestroy = module.xDisconnect = policies_disconnect;
  module.xUpdate = policies_update;
  module.xBegin = msg_table_begin;
  module.xSync = policies_sync;
  module.xCommit = module.xRollback = policies_end;
  module.xSavepoint = policies_savepoint;
  module.xRelease = policies_release;
  module.xRollbackTo = policies_rollback_to;
}

int msg_table_policies_register(msg_connection *c) {
  static int once;
  msg_once(&once, init_module);
  int rc = msg_table_register(c, TABLE.name, &module);
  if (rc == SQLITE_OK)
    rc = msg_snapshot_register(c, &msg_flow_table);
  return rc == SQLITE_OK ? msg_snapshot_register(c, &msg_senders_table) : rc;
}
