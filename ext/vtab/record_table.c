#include "ext/vtab/record_table.h"

#include <string.h>

#include "base/mem.h"
#include "base/thread.h"
#include "engine/node/policies.h"
#include "engine/outbox/pending.h"
#include "engine/write/records.h"
#include "ext/host/values.h"

/* A transaction asks the server about each of its first rows, because the table may be large. For
 * later rows it reads all records, once for each statement. If they exceed SMALL_BYTES, only a
 * statement with several rows does so again. */
enum { ROWS_WITHOUT_COPY = 2, SMALL_BYTES = 16384 };

typedef struct record_table {
  msg_snapshot_table base;
  const msg_record_table_def *def;
  bool writing;                /* The host's open transaction writes to the table. */
  const msg_opened *delivered; /* That transaction has delivered this node's earlier changes. */
  size_t row_count;            /* It has tried to write this many rows. */
  /* The running statement has written a row through this node. That statement raises the
   * connection's total changes when it ends, so this holds only while they equal `changes`. */
  const msg_node *written;
  int64_t changes;
  msg_record_copy copy;
  bool has_copy; /* The running statement has read `copy`. */
} record_table;

/* One call's view of the table: the stored records, with the changes that wait for the commit. */
typedef struct view {
  const msg_record_table_def *def;
  msg_node *node;
  msg_call call;
  msg_rows *rows;
} view;

/* A statement that writes must see the earlier commits, or a DELETE would miss a pending INSERT. */
static int open_view(record_table *t, const char *node, enum msg_call_kind kind, view *v,
                     msg_err *err) {
  msg_opened *o;
  int rc = msg_table_call(&t->base.table, node, kind, &o, &v->call, err);
  if (rc != MSG_OK)
    return rc;
  v->def = t->def;
  v->node = o->node;
  if (!o->channel || !t->writing || t->delivered == o)
    return MSG_OK;
  rc = msg_channel_deliver_changes(o->channel, &v->call, err);
  t->delivered = rc == MSG_OK ? o : NULL;
  return rc;
}

/* --- reading ------------------------------------------------------------------------------- */

static void add_row(const view *v, const char *name, const char *body) {
  msg_value *row = msg_rows_add(v->rows);
  if (!row)
    return;
  msg_rows_text(v->rows, &row[0], name);
  v->def->show(body, v->rows, row);
  msg_rows_text(v->rows, &row[v->rows->columns - 1], msg_node_id(v->node));
}

static int add_record(void *arg, const msg_named_record *record, msg_err *err) {
  const view *v = arg;
  add_row(v, record->name, record->body);
  return v->rows->nomem ? msg_err_nomem(err) : MSG_OK;
}

static int load_one(const view *v, const char *name, msg_err *err) {
  char *body = NULL;
  int rc = msg_records_get(&v->call, v->def->kind, name, &body, err);
  if (rc == MSG_OK && body)
    add_row(v, name, body);
  msg_free(body);
  return rc;
}

int msg_record_table_load(msg_table *table, msg_rows *rows, msg_err *err) {
  view v = {.rows = rows};
  int rc = open_view((record_table *)table, rows->node, MSG_CALL_READ, &v, err);
  if (rc != MSG_OK)
    return rc;
  if (rows->key && msg_key_check("name", rows->key, NULL) == MSG_OK)
    return load_one(&v, rows->key, err);
  return msg_records_list(&v.call, &(msg_record_range){.kind = v.def->kind}, add_record, &v, err);
}

int msg_record_table_read(msg_connection *c, const msg_record_table_def *def, msg_rows *rows,
                          msg_err *err) {
  record_table table = {.base.table.c = c, .def = def};
  return msg_record_table_load(&table.base.table, rows, err);
}

/* --- writing ------------------------------------------------------------------------------- */

static int64_t total_changes(const record_table *t) {
  return sqlite3_total_changes64(msg_connection_db(t->base.table.c));
}

/* A statement never uses the copy of an earlier one, so it sees all earlier commits. */
static int use_copy(record_table *t, view *v, msg_err *err) {
  if (t->written != v->node || t->changes != total_changes(t)) {
    t->written = NULL;
    t->has_copy = false;
  }
  if (!v->call.buffered || t->row_count++ < ROWS_WITHOUT_COPY ||
      (!t->written && t->copy.bytes > SMALL_BYTES))
    return MSG_OK;
  int rc =
      t->has_copy ? MSG_OK : msg_record_copy_read(&t->copy, v->call.session, t->def->kind, err);
  t->has_copy = rc == MSG_OK;
  v->call.record_copy = &t->copy;
  return rc;
}

static int check_room(const view *v, const char *name, msg_err *err) {
  int rc = msg_records_check_fewer(&v->call, v->def->kind, v->def->max_rows, err);
  if (rc != MSG_EXISTS)
    return rc;
  return msg_err_set(err, MSG_INVALID, "%s '%s': a queue has at most %zu %s", v->def->kind,
                     msg_show(name).s, v->def->max_rows, v->def->too_many);
}

/* `old` removes the row that is updated. It has no name for an INSERT. */
static int put_row(const view *v, const msg_change *old, msg_record_row *row, msg_err *err) {
  const msg_record_table_def *def = v->def;
  bool replaces = sqlite3_vtab_on_conflict(msg_connection_db(row->c)) == SQLITE_REPLACE;
  char *taken = NULL, *body = NULL;
  row->renames = old->name && strcmp(old->name, row->name) != 0;
  /* The store is not asked for a name that `encode` is going to refuse. */
  bool may_collide = (!row->updates || row->renames) &&
                     (def->make_name || msg_key_check("name", row->name, NULL) == MSG_OK);
  int rc = may_collide ? msg_records_get(&v->call, v->def->kind, row->name, &taken, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  row->old_body = row->updates ? old->previous : taken;
  rc = def->encode(row, &body, err);
  if (rc == MSG_OK && taken && !replaces && !(def->gives_way && def->gives_way(taken, body)))
    rc = msg_err_set(err, MSG_EXISTS, "%s '%s' exists already: use UPDATE or INSERT OR REPLACE",
                     def->kind, msg_show(row->name).s);
  if (rc == MSG_OK && !row->old_body)
    rc = check_room(v, row->name, err);
  if (rc == MSG_OK) {
    msg_change changes[] = {{def->kind, row->name, body, row->renames ? taken : row->old_body},
                            *old};
    msg_unit unit = {.changes = changes, .change_count = row->renames ? 2 : 1};
    rc = msg_node_write(v->node, &v->call, &unit, err);
  }
  msg_free(body);
  msg_free(taken);
  return rc;
}

/* An INSERT writes through the node that it names. Other writes go where their row was read. */
static int find_writing_node(record_table *t, int argc, sqlite3_value **argv, const char **out,
                             msg_err *err) {
  const char *table = t->def->snapshot.name, *given = NULL;
  sqlite3_value *column = argv[argc - 1];
  int rc = argc > 1 && sqlite3_value_type(column) != SQLITE_NULL
               ? msg_arg_text(column, "column node", &given, err)
               : MSG_OK;
  *out = given;
  if (rc != MSG_OK || sqlite3_value_type(argv[0]) == SQLITE_NULL)
    return rc;
  if (t->base.mixed)
    return msg_err_set(
        err, MSG_MISUSE,
        "%s is being read through two nodes, so it is not clear whose row to change: "
        "collect the names in a table of your own first",
        table);
  msg_opened *o = t->base.through;
  rc = o ? msg_connection_again(t->base.table.c, o, err)
         : msg_connection_node(t->base.table.c, NULL, &o, err);
  if (rc != MSG_OK)
    return rc;
  if (given && strcmp(given, msg_node_id(o->node)) != 0)
    return msg_err_set(err, MSG_INVALID,
                       "%s: column node cannot be changed: insert the row for the other node",
                       table);
  *out = t->base.through ? msg_node_id(o->node) : NULL;
  return MSG_OK;
}

/* A DELETE skips a row if a column that it has read is different by now. */
static int check_as_scanned(const record_table *t, view v, const msg_value *scanned,
                            const char *body, msg_err *err) {
  msg_rows now = {.columns = t->base.def->columns};
  const int64_t unused = scanned[now.columns + MSG_SCANNED_UNUSED].i;
  v.rows = &now;
  add_row(&v, scanned->p, body);
  int rc = now.nomem ? msg_err_nomem(err) : MSG_OK;
  for (int i = 0; rc == MSG_OK && i < now.columns; i++)
    if (!(unused >> i & 1) && !msg_value_same(&now.cells[i], &scanned[i]))
      rc = MSG_NOTFOUND;
  msg_rows_clear(&now);
  return rc;
}

/* An UPDATE ... FROM gives every column, even the node. Writing back those that it has only read
 * would undo what others have changed since. */
static int find_kept(msg_record_row *row, const msg_value *scanned, int count, msg_err *err) {
  const bool gives_all = !sqlite3_value_nochange(row->columns[count - 1]);
  int rc = MSG_OK;
  for (int i = 0; rc == MSG_OK && i < count; i++) {
    bool is_kept = sqlite3_value_nochange(row->columns[i]);
    if (!is_kept && gives_all)
      rc = msg_value_holds(&scanned[i], row->columns[i], &is_kept, err);
    if (is_kept)
      row->kept |= 1U << i;
  }
  return rc;
}

static int write_given(const view *v, const msg_change *old, const msg_value *scanned,
                       msg_record_row row, msg_err *err) {
  char *made_name = NULL;
  int rc = row.updates ? find_kept(&row, scanned, v->def->snapshot.columns, err) : MSG_OK;
  if (rc == MSG_OK && v->def->make_name) {
    rc = v->def->make_name(&row, &made_name, err);
    row.name = made_name;
  } else if (rc == MSG_OK && msg_record_row_gives(&row, 0)) {
    rc = msg_arg_text(row.columns[0], v->def->key_column, &row.name, err);
  }
  if (rc == MSG_OK)
    rc = put_row(v, old, &row, err);
  msg_free(made_name);
  return rc;
}

static int write_row(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  record_table *t = (record_table *)table;
  const msg_value *scanned = NULL;
  view v;
  msg_change old = {.kind = t->def->kind};
  char *old_body = NULL;
  const char *node = NULL;
  int rc = find_writing_node(t, argc, argv, &node, err);
  if (rc == MSG_OK)
    rc = open_view(t, node, MSG_CALL_WRITE, &v, err);
  if (rc == MSG_OK)
    rc = use_copy(t, &v, err);
  if (rc == MSG_OK && sqlite3_value_type(argv[0]) != SQLITE_NULL)
    rc = msg_arg_text(argv[0], t->def->key_column, &old.name, err);
  if (rc == MSG_OK && old.name)
    rc = msg_snapshot_scanned(&t->base, argv[0], &scanned, err);
  if (rc == MSG_OK && old.name)
    rc = msg_records_get(&v.call, t->def->kind, old.name, &old_body, err);
  if (rc != MSG_OK)
    return rc;
  if (old.name && !old_body)
    return MSG_NOTFOUND;
  old.previous = old_body;
  if (argc == 1 && scanned) {
    rc = check_as_scanned(t, v, scanned, old_body, err);
    if (rc == MSG_OK)
      rc = msg_node_write(v.node, &v.call, &(msg_unit){.changes = &old, .change_count = 1}, err);
  } else {
    msg_record_row row = {.c = t->base.table.c,
                          .node = v.node,
                          .call = &v.call,
                          .name = old.name,
                          .columns = argv + 2,
                          .updates = old.name != NULL};
    rc = write_given(&v, &old, scanned, row, err);
  }
  if (rc == MSG_OK) {
    t->written = v.node;
    t->changes = total_changes(t);
  }
  msg_free(old_body);
  return rc;
}

static int table_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write_row);
}

/* --- the host's transaction ---------------------------------------------------------------- */

static int table_begin(sqlite3_vtab *table) {
  int rc = msg_table_begin(table);
  ((record_table *)table)->writing = rc == SQLITE_OK;
  return rc;
}

/* Other connections see a local change only now, or this one has cached a change that is undone. */
static int table_end(sqlite3_vtab *table) {
  record_table *t = (record_table *)table;
  t->writing = false;
  t->delivered = NULL;
  t->row_count = 0;
  t->written = NULL;
  msg_record_copy_clear(&t->copy);
  msg_records_generation++;
  return SQLITE_OK;
}

/* SQLite reports the rollback to a savepoint only to a table that has this method too. */
static int table_savepoint(sqlite3_vtab *table, int number) {
  (void)table, (void)number;
  return SQLITE_OK;
}

static int table_rollback_to(sqlite3_vtab *table, int number) {
  (void)number;
  ((record_table *)table)->written = NULL; /* A statement that is undone counts no changes. */
  msg_records_generation++;
  return SQLITE_OK;
}

/* --- the module ---------------------------------------------------------------------------- */

static int table_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  int rc = msg_snapshot_connect(db, aux, argc, argv, sizeof(record_table), out, text);
  if (rc == SQLITE_OK) {
    ((record_table *)*out)->def = ((const msg_registration *)aux)->def;
    sqlite3_vtab_config(db, SQLITE_VTAB_CONSTRAINT_SUPPORT, 1); /* This lets OR IGNORE work. */
  }
  return rc;
}

static int table_disconnect(sqlite3_vtab *table) {
  msg_record_copy_clear(&((record_table *)table)->copy);
  return msg_table_disconnect(table);
}

static sqlite3_module module;

static void init_module(void) {
  module = msg_snapshot_module();
  module.iVersion = 2;
  module.xCreate = module.xConnect = table_connect;
  module.xDisconnect = module.xDestroy = table_disconnect;
  module.xUpdate = table_update;
  module.xBegin = table_begin;
  module.xCommit = module.xRollback = table_end;
  module.xSavepoint = table_savepoint;
  module.xRollbackTo = table_rollback_to;
}

int msg_record_table_register(msg_connection *c, const msg_record_table_def *def) {
  static int once;
  msg_once(&once, init_module);
  return msg_snapshot_register_module(c, &def->snapshot, &module);
}
