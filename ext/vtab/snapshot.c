#include "ext/vtab/snapshot.h"

#include <string.h>

#include "base/mem.h"
#include "base/thread.h"
#include "ext/connection/state.h"
#include "ext/host/values.h"
#include "ext/vtab/time_bounds.h"

typedef msg_snapshot_table snapshot_table;

/* xFilter receives the keys, arguments or words to check, then a node, and then the bounds on
 * times. The number of a plan has a bit for each unused column or given argument, then NODE_BIT,
 * and then the count of those bounds. */
enum { NODE_BIT = 1 << 20, BOUNDS_UNIT = NODE_BIT << 1 };

typedef struct snapshot_cursor {
  sqlite3_vtab_cursor base;
  msg_rows rows;
  bool loaded; /* `rows` has all rows of the table. */
  bool has_run;
  bool is_writer;    /* It has joined a writing statement. */
  msg_opened *named; /* The last run has named this node, unless this is NULL. */
  size_t at;
} snapshot_cursor;

/* --- rows ---------------------------------------------------------------------------------- */

msg_value *msg_rows_add(msg_rows *rows) {
  size_t columns = (size_t)rows->columns, need = (rows->n + 1) * columns;
  if (rows->nomem || msg_grow(&rows->cells, &rows->cap, need, sizeof *rows->cells) != MSG_OK) {
    rows->nomem = true;
    return NULL;
  }
  msg_value *row = rows->cells + rows->n++ * columns;
  memset(row, 0, columns * sizeof *row);
  return row;
}

void msg_rows_text(msg_rows *rows, msg_value *cell, const char *text) {
  msg_value v = msg_value_text(text);
  if (msg_value_copy(cell, &v) != MSG_OK)
    rows->nomem = true;
}

int msg_rows_status(const msg_rows *rows) {
  return rows->nomem ? MSG_NOMEM : MSG_OK;
}

void msg_rows_clear(msg_rows *rows) {
  for (size_t i = 0; i < rows->n * (size_t)rows->columns; i++)
    msg_value_clear(&rows->cells[i]);
  msg_free(rows->cells);
  *rows = (msg_rows){.columns = rows->columns};
}

/* --- life ---------------------------------------------------------------------------------- */

int msg_snapshot_connect(sqlite3 *db, void *aux, int argc, const char *const *argv, size_t size,
                         sqlite3_vtab **out, char **text) {
  const msg_registration *r = aux;
  const msg_snapshot_def *def = r->def;
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  int rc =
      msg_table_connect(db, r->c, def->sql, size, def->innocuous ? MSG_TABLE_INNOCUOUS : 0, out);
  if (rc == SQLITE_OK)
    ((snapshot_table *)*out)->def = def;
  return rc;
}

static int snapshot_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                            sqlite3_vtab **out, char **text) {
  return msg_snapshot_connect(db, aux, argc, argv, sizeof(snapshot_table), out, text);
}

static const char *next_column(const char *sql) {
  sql += strcspn(sql, "(,") + 1;
  return sql + (*sql == ' ');
}

static void append_column_name(sqlite3_str *out, const msg_snapshot_def *def, int column) {
  const char *name = def->sql;
  for (int i = 0; i <= column; i++)
    name = next_column(name);
  sqlite3_str_append(out, name, (int)strcspn(name, " ,)"));
}

bool msg_snapshot_is_time(const char *sql) {
  static const char *const NAMES[] = {"time",  "depth_time", "since",
                                      "until", "last_seen",  "last_event"};
  size_t n = strcspn(sql, " ,)");
  for (size_t i = 0; i < sizeof NAMES / sizeof *NAMES; i++)
    if (strlen(NAMES[i]) == n && strncmp(sql, NAMES[i], n) == 0)
      return true;
  return n > 3 && strncmp(sql + n - 3, "_at", 3) == 0;
}

static uint64_t time_columns(const msg_snapshot_def *def) {
  uint64_t columns = 0;
  const char *sql = def->sql;
  for (int i = 0; i < def->columns; i++) {
    sql = next_column(sql);
    columns |= (uint64_t)msg_snapshot_is_time(sql) << i;
  }
  return columns;
}

/* Makes a term on the column an argument of xFilter. SQLite still tests the term, so the cursor may
 * return other rows as well. */
static bool use_term(sqlite3_index_info *info, const msg_snapshot_def *def, int column,
                     sqlite3_str *plan) {
  for (int i = 0; i < info->nConstraint; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    bool narrows = term->op == SQLITE_INDEX_CONSTRAINT_EQ
                       ? def->can_load_one
                       : def->can_load_from && (term->op == SQLITE_INDEX_CONSTRAINT_GE ||
                                                term->op == SQLITE_INDEX_CONSTRAINT_GT);
    /* SQLite runs the cursor for each value of a list, which pays only in a large table. */
    if (term->usable && term->iColumn == column && narrows &&
        (!sqlite3_vtab_in(info, i, -1) || (def->second_key && column == 0)) &&
        sqlite3_stricmp(sqlite3_vtab_collation(info, i), "BINARY") == 0) {
      info->aConstraintUsage[i].argvIndex = column ? 2 : 1;
      sqlite3_str_appendall(plan, column ? " " : "");
      append_column_name(plan, def, column);
      sqlite3_str_appendall(plan, term->op == SQLITE_INDEX_CONSTRAINT_EQ ? "=" : ">=");
      return true;
    }
  }
  return false;
}

/* Bit i of the plan's number says that argument i is given. */
static int plan_arguments(const msg_snapshot_def *def, sqlite3_index_info *info) {
  info->idxNum = 0;
  for (int argument = 0, given = 0; argument < def->arguments; argument++) {
    for (int i = 0; i < info->nConstraint; i++) {
      const struct sqlite3_index_constraint *term = &info->aConstraint[i];
      if (term->iColumn != def->columns + argument || term->op != SQLITE_INDEX_CONSTRAINT_EQ)
        continue;
      if (!term->usable)
        return SQLITE_CONSTRAINT;
      info->aConstraintUsage[i].argvIndex = ++given;
      info->aConstraintUsage[i].omit = true;
      info->idxNum |= 1 << argument;
      break;
    }
  }
  return SQLITE_OK;
}

/* Returns the term that names a node, or -1. */
static int find_node_term(const msg_snapshot_def *def, const sqlite3_index_info *info) {
  for (int i = 0; def->has_node && i < info->nConstraint; i++)
    if (info->aConstraint[i].iColumn == def->columns - 1 &&
        info->aConstraint[i].op == SQLITE_INDEX_CONSTRAINT_EQ)
      return i;
  return -1;
}

static int plan_keys(const msg_snapshot_def *def, sqlite3_index_info *info) {
  int node = find_node_term(def, info);
  if (node >= 0 && !info->aConstraint[node].usable)
    return SQLITE_CONSTRAINT;
  sqlite3_str *plan = sqlite3_str_new(NULL);
  bool has_key = use_term(info, def, 0, plan);
  if (node >= 0) {
    info->aConstraintUsage[node].argvIndex = has_key + 1;
    info->idxNum |= NODE_BIT;
  }
  if (def->second_key) { /* Such a table can be large, so a join should give it the keys. */
    double rows = !has_key                                     ? MSG_TABLE_ROWS / 50
                  : use_term(info, def, def->second_key, plan) ? 1
                                                               : 3;
    msg_table_estimate(info, rows, rows);
  }
  return msg_table_set_plan(info, plan);
}

int msg_snapshot_best_index(sqlite3_vtab *table, sqlite3_index_info *info) {
  const msg_snapshot_def *def = ((snapshot_table *)table)->def;
  info->idxNum = (int)(~info->colUsed & (NODE_BIT - 1));
  info->estimatedRows = 50;
  info->estimatedCost = 20; /* Running the cursor again costs less than a query of the store. */
  int rc = def->words       ? msg_words_end_plan(def->words, table, info, def->words_column,
                                                 sqlite3_str_new(NULL))
           : def->arguments ? plan_arguments(def, info)
                            : plan_keys(def, info);
  info->idxNum += BOUNDS_UNIT * msg_time_bounds_plan(info, time_columns(def));
  return rc;
}

/* --- reading ------------------------------------------------------------------------------- */

static int snapshot_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  snapshot_cursor *c = msg_zalloc(sizeof *c);
  if (!c)
    return SQLITE_NOMEM;
  c->rows.columns = ((snapshot_table *)table)->def->columns;
  snapshot_table *t = (snapshot_table *)table;
  if (t->cursors++ == 0)
    t->has_read = t->mixed = false;
  t->scanned.columns = t->def->columns + MSG_SCANNED_CELLS;
  c->is_writer = msg_statement_join(t->table.c);
  *out = &c->base;
  return SQLITE_OK;
}

static int snapshot_close(sqlite3_vtab_cursor *cursor) {
  msg_rows_clear(&((snapshot_cursor *)cursor)->rows);
  snapshot_table *t = (snapshot_table *)cursor->pVtab;
  if (((snapshot_cursor *)cursor)->is_writer)
    msg_statement_leave(t->table.c);
  if (--t->cursors == 0) {
    msg_row_numbers_clear(&t->numbers);
    msg_row_numbers_clear(&t->scanned_keys);
    msg_rows_clear(&t->scanned);
  }
  msg_free(cursor);
  return SQLITE_OK;
}

static int load(snapshot_cursor *c, int key_count, sqlite3_value **keys, msg_err *err) {
  snapshot_table *t = (snapshot_table *)c->base.pVtab;
  sqlite3_value *key = key_count > 0 ? keys[0] : NULL;
  int type = key ? sqlite3_value_type(key) : SQLITE_NULL;
  if (key && t->def->second_key && type != SQLITE_TEXT)
    return MSG_OK;
  if (key_count > 1 && sqlite3_value_type(keys[1]) == SQLITE_TEXT &&
      !(c->rows.second_key = (const char *)sqlite3_value_text(keys[1])))
    return msg_err_nomem(err);
  if (t->def->can_load_from && type == SQLITE_INTEGER)
    c->rows.from = sqlite3_value_int64(key);
  if (t->def->can_load_one && type == SQLITE_TEXT &&
      !(c->rows.key = (const char *)sqlite3_value_text(key)))
    return msg_err_nomem(err);
  int rc = t->def->innocuous ? msg_connection_may_open(t->table.c, t->def->name, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = t->def->load(&t->table, &c->rows, err);
  if (c->rows.nomem)
    rc = msg_err_nomem(err);
  c->loaded = rc == MSG_OK && !c->rows.key && !c->rows.from && !t->def->arguments;
  c->rows.key = c->rows.second_key = c->rows.node = NULL;
  if (rc != MSG_OK)
    msg_rows_clear(&c->rows);
  return rc;
}

/* Notes the node that the statement names, or the current one if `value` is NULL. */
static int choose_node(snapshot_cursor *c, sqlite3_value *value, const char **name, msg_err *err) {
  snapshot_table *t = (snapshot_table *)c->base.pVtab;
  msg_opened *named = NULL;
  int rc = value ? msg_arg_text(value, "column node", name, err) : MSG_OK;
  if (rc != MSG_OK ||
      (value && (rc = msg_connection_find_node(t->table.c, *name, &named, err)) != MSG_OK))
    return rc;
  c->loaded = c->loaded && c->named == named;
  t->mixed = t->mixed || (t->has_read && t->through != named);
  t->has_read = true;
  t->through = c->named = named;
  return MSG_OK;
}

static int run(snapshot_cursor *c, int number, int argc, sqlite3_value **argv, msg_err *err) {
  const msg_snapshot_def *def = ((snapshot_table *)c->base.pVtab)->def;
  int bounds = def->can_load_from ? argc : number / BOUNDS_UNIT; /* That key is a bound too. */
  int rc = msg_time_bounds_check(argv + argc - bounds, bounds, err);
  argc -= number / BOUNDS_UNIT;
  const char *node = NULL;
  if (rc == MSG_OK)
    rc = choose_node(c, number & NODE_BIT ? argv[--argc] : NULL, &node, err);
  if (rc != MSG_OK || c->loaded)
    return rc;
  /* A join runs the cursor many times, so the second run reads all rows for the later ones,
   * unless the table can be large. */
  bool reads_all = c->has_run && !def->second_key;
  c->has_run = true;
  msg_rows_clear(&c->rows);
  c->rows.unused = (unsigned)number;
  for (int i = 0, given = 0; i < def->arguments; i++)
    c->rows.arguments[i] = number & 1 << i ? argv[given++] : NULL;
  c->rows.node = node;
  return load(c, reads_all ? 0 : argc, argv, err);
}

static int snapshot_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                           sqlite3_value **argv) {
  snapshot_cursor *c = (snapshot_cursor *)cursor;
  msg_err err = MSG_ERR_INIT;
  const msg_words *words = ((snapshot_table *)cursor->pVtab)->def->words;
  sqlite3_value **rest = argv;
  c->at = 0;
  msg_frame frame = msg_frame_enter(((msg_table *)cursor->pVtab)->c);
  int rc = words ? msg_words_check_plan(words, plan, &rest, &err) : MSG_OK;
  if (rc == MSG_OK)
    rc = run(c, number, argc - (int)(rest - argv), rest, &err);
  return msg_table_leave(cursor->pVtab, &frame, rc, &err);
}

static int snapshot_next(sqlite3_vtab_cursor *cursor) {
  ((snapshot_cursor *)cursor)->at++;
  return SQLITE_OK;
}

static int snapshot_eof(sqlite3_vtab_cursor *cursor) {
  const snapshot_cursor *c = (const snapshot_cursor *)cursor;
  return c->at >= c->rows.n;
}

/* Copies a row for the statement's write, which gets only its key. The first scan counts, because
 * a subquery may have chosen the row by what it saw. */
static int keep_row(const snapshot_cursor *c, const msg_value *row) {
  snapshot_table *t = (snapshot_table *)c->base.pVtab;
  const int64_t statement = t->table.c->statement.serial;
  const size_t number = (size_t)msg_row_number(&t->scanned_keys, row, &row[t->def->second_key]);
  if (number == 0 || t->scanned.nomem || (number > t->scanned.n && !msg_rows_add(&t->scanned)))
    return SQLITE_NOMEM;
  msg_value *copy = &t->scanned.cells[(number - 1) * (size_t)t->scanned.columns];
  msg_value *more = copy + t->def->columns;
  if (more[MSG_SCANNED_STATEMENT].i == statement) {
    more[MSG_SCANNED_UNUSED].i &= c->rows.unused;
    return SQLITE_OK;
  }
  for (int i = 0; i < t->def->columns; i++) {
    msg_value_clear(&copy[i]);
    if (msg_value_copy(&copy[i], &row[i]) != MSG_OK)
      return SQLITE_NOMEM;
  }
  more[MSG_SCANNED_UNUSED] = msg_value_int(c->rows.unused);
  more[MSG_SCANNED_STATEMENT] = msg_value_int(statement);
  return SQLITE_OK;
}

static int snapshot_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int column) {
  const snapshot_cursor *c = (const snapshot_cursor *)cursor;
  const msg_value *row = &c->rows.cells[c->at * (size_t)c->rows.columns];
  if (column >= c->rows.columns || sqlite3_vtab_nochange(ctx))
    return SQLITE_OK;
  msg_result_value(ctx, &row[column]);
  const bool may_change =
      cursor->pVtab->pModule->xUpdate && !((snapshot_table *)cursor->pVtab)->def->second_key;
  return column == 0 && c->is_writer && may_change ? keep_row(c, row) : SQLITE_OK;
}

static int snapshot_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  const snapshot_cursor *c = (snapshot_cursor *)cursor;
  snapshot_table *t = (snapshot_table *)cursor->pVtab;
  const msg_value *row = &c->rows.cells[c->at * (size_t)c->rows.columns];
  *out = (sqlite3_int64)c->at + 1;
  if (t->def->can_load_one || t->def->can_load_from)
    *out = msg_row_number(&t->numbers, row, &row[t->def->can_load_from ? 1 : t->def->second_key]);
  return *out ? SQLITE_OK : SQLITE_NOMEM;
}

int msg_snapshot_scanned_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  const snapshot_cursor *c = (snapshot_cursor *)cursor;
  snapshot_table *t = (snapshot_table *)cursor->pVtab;
  if (!c->is_writer)
    return snapshot_rowid(cursor, out);
  const msg_value *row = &c->rows.cells[c->at * (size_t)c->rows.columns];
  *out = msg_row_number(&t->scanned_keys, row, &row[t->def->second_key]);
  return *out ? keep_row(c, row) : SQLITE_NOMEM;
}

/* --- writing ------------------------------------------------------------------------------- */

int msg_snapshot_scanned(snapshot_table *t, sqlite3_value *key, const msg_value **row,
                         msg_err *err) {
  msg_value name;
  const int rc = msg_value_read(key, &name, err);
  if (rc != MSG_OK)
    return rc;
  const size_t number = (size_t)msg_row_number(&t->scanned_keys, &name, &name);
  if (number == 0)
    return msg_err_nomem(err);
  if (number > t->scanned.n)
    return MSG_NOTFOUND;
  *row = &t->scanned.cells[(number - 1) * (size_t)t->scanned.columns];
  return MSG_OK;
}

/* A column that an UPDATE does not name arrives as "no change"; in an UPDATE ... FROM every column
 * arrives as it was read. */
static int update(snapshot_table *t, const msg_value *row, sqlite3_value **columns, msg_err *err) {
  if (!t->def->update)
    return msg_err_set(err, MSG_INVALID, "%s shows what is there: rows cannot be changed",
                       t->def->name);
  for (int i = 0; i < t->def->columns; i++) {
    bool is_same = i == t->def->changing || sqlite3_value_nochange(columns[i]);
    const int rc = is_same ? MSG_OK : msg_value_holds(&row[i], columns[i], &is_same, err);
    if (rc != MSG_OK)
      return rc;
    if (!is_same)
      return msg_err_set(err, MSG_INVALID, "%s: only value can be changed", t->def->name);
  }
  sqlite3_value *value = columns[t->def->changing];
  return sqlite3_value_nochange(value) ? MSG_OK : t->def->update(&t->table, row->p, value, err);
}

static int write(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  snapshot_table *t = (snapshot_table *)table;
  if (sqlite3_value_type(argv[0]) == SQLITE_NULL)
    return msg_err_set(err, MSG_INVALID, "%s shows what is there: rows cannot be inserted",
                       t->def->name);
  const msg_value *row = NULL;
  const int rc = msg_snapshot_scanned(t, argv[0], &row, err);
  if (rc != MSG_OK)
    return rc;
  if (argc > 1)
    return update(t, row, argv + 2, err);
  if (t->def->remove)
    return t->def->remove(&t->table, row, err);
  return msg_err_set(err, MSG_INVALID, "rows of %s cannot be deleted", t->def->name);
}

static int snapshot_update(sqlite3_vtab *table, int argc, sqlite3_value **argv,
                           sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write);
}

/* Only rows of the store are removed; what is updated is this process's own. */
static int snapshot_begin(sqlite3_vtab *table) {
  const msg_snapshot_def *def = ((snapshot_table *)table)->def;
  return def->remove ? msg_table_begin(table) : SQLITE_OK;
}

#define MODULE(update, begin)                                                                      \
  {                                                                                                \
    .xCreate = snapshot_connect, .xConnect = snapshot_connect,                                     \
    .xBestIndex = msg_snapshot_best_index, .xDisconnect = msg_table_disconnect,                    \
    .xDestroy = msg_table_disconnect, .xOpen = snapshot_open, .xClose = snapshot_close,            \
    .xFilter = snapshot_filter, .xNext = snapshot_next, .xEof = snapshot_eof,                      \
    .xColumn = snapshot_column, .xRowid = snapshot_rowid, .xUpdate = update, .xBegin = begin       \
  }

static const sqlite3_module READ_ONLY = MODULE(NULL, NULL);
static const sqlite3_module WRITABLE = MODULE(snapshot_update, snapshot_begin);

sqlite3_module msg_snapshot_module(void) {
  return READ_ONLY;
}

/* Every connection registers the same tables. The global lock guards their list. */
enum { TABLES_MAX = 64 };
static const msg_snapshot_def *registered[TABLES_MAX];

/* Returns the table of this name, which becomes `def` if there is none yet. */
static const msg_snapshot_def *find_or_add(const char *name, const msg_snapshot_def *def) {
  size_t i = 0;
  msg_global_lock();
  while (i < TABLES_MAX && registered[i] && strcmp(registered[i]->name, name) != 0)
    i++;
  if (i < TABLES_MAX && registered[i])
    def = registered[i];
  else if (i < TABLES_MAX)
    registered[i] = def;
  msg_global_unlock();
  return def;
}

const msg_snapshot_def *msg_snapshot_find(const char *name) {
  return find_or_add(name, NULL);
}

int msg_snapshot_register_module(msg_connection *c, const msg_snapshot_def *def,
                                 const sqlite3_module *module) {
  const msg_help help = {"table", def->name, def->usage, def->summary, false, def->innocuous};
  if (msg_connection_add_help(c, help) != SQLITE_OK)
    return SQLITE_NOMEM;
  msg_registration *r = msg_registration_new(c, def);
  if (!r)
    return SQLITE_NOMEM;
  find_or_add(def->name, def);
  return sqlite3_create_module_v2(msg_connection_db(c), def->name, module, r,
                                  msg_registration_free);
}

int msg_snapshot_register(msg_connection *c, const msg_snapshot_def *def) {
  return msg_snapshot_register_module(c, def, def->remove || def->update ? &WRITABLE : &READ_ONLY);
}
