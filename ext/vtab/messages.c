/* msg_messages: every message of the queue. INSERT sends, DELETE removes, and UPDATE is in
 * update.c. Hidden columns: options (INSERT: the options of a send, as JSON) and node (whose queue;
 * default the current node's), and the options by name.
 *
 * msg_jobs has the same columns, of which JOB_COLUMNS are visible unless its declaration lists
 * others. It shows only the unfinished messages that have one owner, and its INSERT enqueues. */
#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/convert/field.h"
#include "ext/host/values.h"
#include "ext/vtab/browse_write.h"
#include "ext/vtab/columns.h"
#include "ext/vtab/or_replace.h"
#include "ext/vtab/plan.h"
#include "ext/vtab/search.h"
#include "ext/vtab/update.h"

typedef struct messages_table {
  msg_browse_table browse;
  int visible;                 /* the number of leading columns that are not hidden */
  int order[MSG_COLUMN_COUNT]; /* the field or MSG_COLUMN_* at each declared position */
} messages_table;

static const char *const JOB_COLUMNS[] = {"id",       "topic",     "state",     "attempts",
                                          "value",    "reason",    "key",       "group",
                                          "priority", "timestamp", "deliver_at"};

/* --- life ---------------------------------------------------------------------------------- */

static char *declaration(const messages_table *t) {
  msg_str sql = MSG_STR_INIT;
  for (int i = 0; i < MSG_COLUMN_COUNT; i++) {
    int column = t->order[i];
    msg_str_appendf(&sql, "%s\"%s\" %s%s", i ? ", " : "CREATE TABLE x(", msg_column_name(column),
                    msg_column_type(column), i < t->visible ? "" : " HIDDEN");
  }
  msg_str_append(&sql, ")");
  return msg_str_take(&sql);
}

/* Makes a hidden column, whose name may be in double quotes, the next visible one. */
static int show_column(messages_table *t, const char *name, msg_err *err) {
  for (int i = t->visible; i < MSG_COLUMN_COUNT; i++) {
    int column = t->order[i];
    char spelled[64];
    sqlite3_snprintf((int)sizeof spelled, spelled, name[0] == '"' ? "\"%s\"" : "%s",
                     msg_column_name(column));
    if (sqlite3_stricmp(name, spelled) == 0) {
      t->order[i] = t->order[t->visible];
      t->order[t->visible++] = column;
      return MSG_OK;
    }
  }
  return msg_err_set(err, MSG_INVALID,
                     "msg_jobs: column '%s' is unknown or named twice: list columns without types, "
                     "as in msg_jobs(topic, value, delay_ms)",
                     msg_show(name).s);
}

static int choose_columns(messages_table *t, int argc, const char *const *argv, msg_err *err) {
  int rc = MSG_OK;
  for (int i = 0; i < MSG_COLUMN_COUNT; i++)
    t->order[i] = i;
  if (!t->browse.jobs) {
    t->visible = MSG_FIELD_COUNT;
    return msg_table_no_arguments(argc, argv, err);
  }
  const char *const *names = argc > 3 ? argv + 3 : JOB_COLUMNS;
  const int count = argc > 3 ? argc - 3 : (int)(sizeof JOB_COLUMNS / sizeof JOB_COLUMNS[0]);
  for (int i = 0; rc == MSG_OK && i < count; i++)
    rc = show_column(t, names[i], err);
  return rc;
}

static int messages_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                            sqlite3_vtab **out, char **text) {
  messages_table t = {.browse.jobs = sqlite3_stricmp(argv[0], "msg_jobs") == 0};
  msg_err err = MSG_ERR_INIT;
  if (choose_columns(&t, argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  char *sql = declaration(&t);
  if (!sql)
    return SQLITE_NOMEM;
  int rc = msg_table_connect(db, aux, sql, sizeof t, MSG_TABLE_CONSTRAINT, out);
  msg_free(sql);
  if (rc == SQLITE_OK) {
    t.browse.table = *(msg_table *)*out;
    *(messages_table *)*out = t;
  }
  return rc;
}

/* --- reading ------------------------------------------------------------------------------- */

static int messages_best_index(sqlite3_vtab *table, sqlite3_index_info *info) {
  unsigned char push[MSG_COLUMN_COUNT];
  ((msg_table *)table)->c->has_planned_jobs |= ((msg_browse_table *)table)->jobs;
  for (int i = 0; i < MSG_COLUMN_COUNT; i++)
    push[i] = (unsigned char)((messages_table *)table)->order[i];
  return msg_plan_best(table, info, push, MSG_COLUMN_COUNT);
}

/* An UPDATE asks for all columns and says so of those it will not change: these stay unread. */
static int messages_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int position) {
  msg_browse *b = (msg_browse *)cursor;
  int column = ((messages_table *)cursor->pVtab)->order[position];
  if (sqlite3_vtab_nochange(ctx))
    return SQLITE_OK;
  msg_value extra = msg_column_extra_value(b->opened, b->scan.row, column);
  if (column >= MSG_FIELD_COUNT)
    msg_result_value(ctx, &extra);
  else
    msg_result_field(ctx, ((msg_table *)cursor->pVtab)->c, b->scan.row, (enum msg_field)column);
  return SQLITE_OK;
}

/* --- writing ------------------------------------------------------------------------------- */

static int read_node(sqlite3_value *v, const char **out, msg_err *err) {
  *out = NULL;
  int type = sqlite3_value_type(v);
  bool is_unset = type == SQLITE_NULL || (type == SQLITE_TEXT && sqlite3_value_bytes(v) == 0);
  return is_unset ? MSG_OK : msg_arg_text(v, "column node", out, err);
}

static int insert(msg_browse_table *t, sqlite3_value **columns, msg_err *err) {
  msg_options o;
  const char *node;
  int64_t delete_at_ms;
  msg_options_init(&o);
  enum msg_verb verb = t->jobs ? MSG_VERB_ENQUEUE : MSG_VERB_SEND;
  int rc = msg_insert_read(t->table.c, verb, columns, &o, &delete_at_ms, err);
  if (rc == MSG_OK)
    rc = msg_insert_read_topic(columns[MSG_FIELD_TOPIC], &o, err);
  if (rc == MSG_OK)
    rc = read_node(columns[MSG_COLUMN_NODE], &node, err);
  if (rc == MSG_OK)
    rc = msg_value_read(columns[MSG_FIELD_VALUE], &o.m.value, err);
  if (rc == MSG_OK && o.m.key && !o.has_on_duplicate)
    rc = msg_or_replace_is_said(&t->table, &o.m.replaces, err);
  if (rc == MSG_OK)
    rc = msg_insert_send(t->table.c, node, &o, delete_at_ms, err);
  msg_options_clear(&o);
  return rc;
}

static int write(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  msg_browse_table *t = (msg_browse_table *)table;
  if (argc == 1)
    return msg_browse_remove(t, argv[0], err);
  sqlite3_value *row[2 + MSG_COLUMN_COUNT] = {argv[0], argv[1]};
  for (int i = 0; i < MSG_COLUMN_COUNT; i++)
    row[2 + ((messages_table *)table)->order[i]] = argv[2 + i];
  if (sqlite3_value_type(argv[0]) != SQLITE_NULL)
    return msg_update_row(t, row, err);
  return insert(t, row + 2, err);
}

static int messages_update(sqlite3_vtab *table, int argc, sqlite3_value **argv,
                           sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write);
}

static const sqlite3_module MODULE = {
    .xCreate = messages_connect, /* the same as xConnect: eponymous */
    .xConnect = messages_connect,
    .xBestIndex = messages_best_index,
    .xDisconnect = msg_browse_disconnect,
    .xDestroy = msg_browse_disconnect,
    .xOpen = msg_browse_open,
    .xClose = msg_browse_close,
    .xFilter = msg_browse_filter,
    .xNext = msg_scan_next,
    .xEof = msg_scan_eof,
    .xColumn = messages_column,
    .xRowid = msg_update_rowid,
    .xUpdate = messages_update,
    .xBegin = msg_table_begin,
    .xSync = msg_table_sync,
    .xCommit = msg_table_commit,
    .xFindFunction = msg_search_find_function,
};

int msg_table_messages_register(msg_connection *c) {
  int rc = msg_table_register(c, "msg_messages", &MODULE,
                              "INSERT INTO msg_messages(topic, value) VALUES ('news', 'hello')",
                              "Lists every message with all its columns. INSERT broadcasts one.");
  return rc == SQLITE_OK
             ? msg_table_register(c, "msg_jobs", &MODULE,
                                  "INSERT INTO msg_jobs(topic, value) VALUES ('mail', 'hello')",
                                  "Holds the unfinished and dead jobs. INSERT enqueues one, and "
                                  "DELETE cancels one.")
             : rc;
}
