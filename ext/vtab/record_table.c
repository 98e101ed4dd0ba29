#include "ext/vtab/record_table.h"

#include <string.h>

#include "base/mem.h"
#include "base/thread.h"
#include "engine/node/policies.h"
#include "ext/host/values.h"

typedef struct entry {
  char *name;
  char *body; /* NULL in an edit that removes the row. */
  /* Only pending edits use the remaining fields. */
  msg_opened *opened; /* The edit counts among its readers, which keeps the node open. */
  int savepoints; /* The edit was made inside this many of the savepoints that are still open. */
} entry;

typedef struct entries {
  entry *at;
  size_t n, cap;
} entries;

typedef struct record_table {
  msg_snapshot_table base;
  const msg_record_table_def *def;
  entries edits;
  int savepoints;
} record_table;

static void pop(entries *list) {
  entry *last = &list->at[--list->n];
  if (last->opened)
    last->opened->readers--;
  msg_free(last->name);
  msg_free(last->body);
}

static int append(entries *list, const char *name, const char *body, entry e, msg_err *err) {
  if (msg_grow(&list->at, &list->cap, list->n + 1, sizeof *list->at) != MSG_OK)
    return msg_err_nomem(err);
  e.name = msg_strdup(name);
  e.body = msg_strdup(body);
  list->at[list->n++] = e;
  if (e.opened)
    e.opened->readers++;
  if (e.name && (e.body || !body))
    return MSG_OK;
  pop(list);
  return msg_err_nomem(err);
}

static void clear(entries *list) {
  while (list->n > 0)
    pop(list);
  msg_free(list->at);
  *list = (entries){0};
}

static entry *find(const entries *list, const char *name) {
  for (size_t i = 0; name && i < list->n; i++)
    if (strcmp(list->at[i].name, name) == 0)
      return &list->at[i];
  return NULL;
}

/* --- reading ------------------------------------------------------------------------------- */

static int append_record(void *list, const msg_named_record *record, msg_err *err) {
  return append(list, record->name, record->body, (entry){0}, err);
}

/* Reads the stored rows and applies the pending edits to them. */
static int read_entries(const record_table *t, const msg_opened *o, msg_session *session,
                        entries *out, msg_err *err) {
  const msg_record_range all = {.kind = t->def->kind};
  int rc = session->ops->records.list(session, &all, append_record, out, err);
  for (size_t i = 0; rc == MSG_OK && i < t->edits.n; i++) {
    const entry *edit = &t->edits.at[i];
    if (edit->opened != o)
      continue;
    entry *old = find(out, edit->name);
    if (old) {
      msg_free(old->name);
      msg_free(old->body);
      *old = out->at[--out->n];
    }
    if (edit->body)
      rc = append(out, edit->name, edit->body, (entry){0}, err);
  }
  return rc;
}

int msg_record_table_load(msg_table *table, msg_rows *rows, msg_err *err) {
  const record_table *t = (record_table *)table;
  entries list = {0};
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(table, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc == MSG_OK)
    rc = read_entries(t, o, call.session, &list, err);
  for (size_t i = 0; rc == MSG_OK && i < list.n; i++) {
    msg_value *row = msg_rows_add(rows);
    if (!row)
      break;
    msg_rows_text(rows, &row[0], list.at[i].name);
    t->def->show(list.at[i].body, rows, row);
  }
  clear(&list);
  return rc;
}

/* --- writing ------------------------------------------------------------------------------- */

static int write_record(const record_table *t, msg_session *session, const char *name,
                        const char *body, msg_err *err) {
  msg_named_record record = {t->def->kind, name, body, MSG_RECORD_ANY};
  int rc = body ? session->ops->records.put(session, &record, err)
                : session->ops->records.remove(session, record.kind, name, MSG_RECORD_ANY, err);
  msg_records_generation++;
  return rc == MSG_LOCKED ? MSG_OK : rc; /* The row to remove was gone already. */
}

/* A NULL body removes the row. */
static int store(record_table *t, msg_opened *o, msg_session *session, const char *name,
                 const char *body, msg_err *err) {
  if (o->schema) {
    int rc = write_record(t, session, name, body, err);
    return rc == MSG_OK && t->def->written ? t->def->written(o->node, session, name, err) : rc;
  }
  return append(&t->edits, name, body, (entry){.opened = o, .savepoints = t->savepoints}, err);
}

static int put_row(record_table *t, msg_opened *o, const char *old_name, msg_record_row *row,
                   msg_err *err) {
  const msg_record_table_def *def = t->def;
  bool replaces = sqlite3_vtab_on_conflict(msg_connection_db(row->c)) == SQLITE_REPLACE;
  entries list = {0};
  char *body = NULL;
  int rc = read_entries(t, o, row->session, &list, err);
  const entry *old = find(&list, old_name), *taken = find(&list, row->name);
  row->updates = old != NULL;
  row->renames = old && taken != old;
  if (old || taken)
    row->old_body = old ? old->body : taken->body;
  if (rc == MSG_OK)
    rc = old_name && !old ? MSG_NOTFOUND : def->encode(row, &body, err);
  if (rc == MSG_OK && taken && taken != old && !replaces)
    rc = msg_err_set(err, MSG_EXISTS, "%s '%s' exists already: use UPDATE or INSERT OR REPLACE",
                     def->kind, msg_show(row->name).s);
  if (rc == MSG_OK && !row->old_body && list.n >= def->max_rows)
    rc = msg_err_set(err, MSG_INVALID, "%s '%s': a queue has at most %zu %s", def->kind,
                     msg_show(row->name).s, def->max_rows, def->too_many);
  if (rc == MSG_OK)
    rc = store(t, o, row->session, row->name, body, err);
  if (rc == MSG_OK && row->renames)
    rc = store(t, o, row->session, old_name, NULL, err);
  msg_free(body);
  clear(&list);
  return rc;
}

static int write_row(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  record_table *t = (record_table *)table;
  const char *old_name = NULL;
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(&t->base.table, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc == MSG_OK && sqlite3_value_type(argv[0]) != SQLITE_NULL)
    rc = msg_arg_text(argv[0], t->def->key_column, &old_name, err);
  if (rc != MSG_OK)
    return rc;
  if (argc == 1)
    return store(t, o, call.session, old_name, NULL, err);
  msg_record_row row = {.c = t->base.table.c,
                        .node = o->node,
                        .session = call.session,
                        .name = old_name,
                        .columns = argv + 2};
  if (!old_name || !sqlite3_value_nochange(row.columns[0]))
    rc = msg_arg_text(row.columns[0], t->def->key_column, &row.name, err);
  return rc == MSG_OK ? put_row(t, o, old_name, &row, err) : rc;
}

static int table_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write_row);
}

/* --- the host's transaction ---------------------------------------------------------------- */

static int table_sync(sqlite3_vtab *table) {
  record_table *t = (record_table *)table;
  msg_err err = MSG_ERR_INIT;
  for (size_t i = 0; err.rc == MSG_OK && i < t->edits.n; i++) {
    const entry *e = &t->edits.at[i];
    err.rc = write_record(t, e->opened->session, e->name, e->body, &err);
    msg_err ignored; /* The row is stored, so the commit must not fail any more. */
    if (err.rc == MSG_OK && e->body && t->def->written)
      t->def->written(e->opened->node, e->opened->session, e->name, &ignored);
  }
  return err.rc == MSG_OK ? SQLITE_OK : msg_vtab_error(table, &err);
}

static int table_end(sqlite3_vtab *table) {
  record_table *t = (record_table *)table;
  clear(&t->edits);
  t->savepoints = 0;
  msg_records_generation++;
  return SQLITE_OK;
}

static int table_savepoint(sqlite3_vtab *table, int number) {
  ((record_table *)table)->savepoints = number + 1;
  return SQLITE_OK;
}

static int table_release(sqlite3_vtab *table, int number) {
  record_table *t = (record_table *)table;
  t->savepoints = number;
  for (size_t i = t->edits.n; i > 0 && t->edits.at[i - 1].savepoints > number; i--)
    t->edits.at[i - 1].savepoints = number;
  return SQLITE_OK;
}

static int table_rollback_to(sqlite3_vtab *table, int number) {
  record_table *t = (record_table *)table;
  t->savepoints = number + 1;
  while (t->edits.n > 0 && t->edits.at[t->edits.n - 1].savepoints > number)
    pop(&t->edits);
  msg_records_generation++;
  return SQLITE_OK;
}

/* --- the module ---------------------------------------------------------------------------- */

typedef struct registration {
  msg_connection *c; /* A counted reference. */
  const msg_record_table_def *def;
} registration;

static int table_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  const registration *r = aux;
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  int rc = msg_table_connect(db, r->c, r->def->snapshot.sql, sizeof(record_table),
                             MSG_TABLE_CONSTRAINT, out);
  if (rc == SQLITE_OK) {
    record_table *t = (record_table *)*out;
    t->def = r->def;
    t->base.def = &r->def->snapshot;
  }
  return rc;
}

static int table_disconnect(sqlite3_vtab *table) {
  clear(&((record_table *)table)->edits);
  return msg_table_disconnect(table);
}

static sqlite3_module module;

static void init_module(void) {
  module = msg_snapshot_module();
  module.iVersion = 2;
  module.xCreate = module.xConnect = table_connect;
  module.xDestroy = module.xDisconnect = table_disconnect;
  module.xUpdate = table_update;
  module.xBegin = msg_table_begin;
  module.xSync = table_sync;
  module.xCommit = module.xRollback = table_end;
  module.xSavepoint = table_savepoint;
  module.xRelease = table_release;
  module.xRollbackTo = table_rollback_to;
}

static void registration_free(void *p) {
  registration *r = p;
  msg_connection_unref(r->c);
  msg_free(r);
}

int msg_record_table_register(msg_connection *c, const msg_record_table_def *def) {
  static int once;
  msg_once(&once, init_module);
  registration *r = msg_alloc(sizeof *r);
  if (!r)
    return SQLITE_NOMEM;
  *r = (registration){c, def};
  msg_connection_ref(c);
  return sqlite3_create_module_v2(msg_connection_db(c), def->snapshot.name, &module, r,
                                  registration_free);
}
