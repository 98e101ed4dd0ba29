/* msg_messages: every message of the queue. INSERT sends, DELETE removes, UPDATE changes priority,
 * deliver_at, ttl and state, and adds to processed_by. Hidden columns: options (INSERT: the
 * options of a send, as JSON) and node (whose queue; default the current node's), and the options
 * by name.
 *
 * msg_jobs has the same columns, of which topic and value are visible. It shows only the unfinished
 * messages that have one owner, and its INSERT enqueues. */
#include <string.h>

#include "base/mem.h"
#include "ext/convert/field.h"
#include "ext/host/values.h"
#include "ext/vtab/browse.h"
#include "ext/vtab/insert.h"
#include "ext/vtab/marks.h"
#include "ext/vtab/plan.h"
#include "ext/vtab/revive.h"

typedef struct messages_table {
  msg_browse_table browse;
  int visible;                 /* the number of leading columns that are not hidden */
  int order[MSG_COLUMN_COUNT]; /* the field or MSG_COLUMN_* at each declared position */
  msg_postponed postponed;
} messages_table;

static const struct {
  const char *name, *type;
} EXTRA[MSG_COLUMN_COUNT] = {
    [MSG_COLUMN_OPTIONS] = {"options", ""},
    [MSG_COLUMN_NODE] = {"node", "TEXT"},
    [MSG_COLUMN_TTL_MS] = {"ttl_ms", "INTEGER"},
    [MSG_COLUMN_DELAY_MS] = {"delay_ms", "INTEGER"},
    [MSG_COLUMN_RECIPIENT] = {"recipient", "TEXT"},
    [MSG_COLUMN_ON_DUPLICATE] = {"on_duplicate", "TEXT"},
    [MSG_COLUMN_DELETE_AFTER_MS] = {"delete_after_processing_ms", "INTEGER"},
    [MSG_COLUMN_MAX_ATTEMPTS] = {"max_attempts", "INTEGER"},
    [MSG_COLUMN_PART_OF] = {"part_of", "TEXT"},
    [MSG_COLUMN_WAIT_FOR] = {"wait_for", "TEXT"},
    [MSG_COLUMN_ON_FAILURE] = {"on_failure", "TEXT"},
    [MSG_COLUMN_CALL_TIMEOUT_MS] = {"call_timeout_ms", "INTEGER"},
    [MSG_COLUMN_EVENT_ID] = {"event_id", "TEXT"},
    [MSG_COLUMN_EVENT_TOPIC] = {"event_topic", "TEXT"},
};

/* --- life ---------------------------------------------------------------------------------- */

static const char *column_name(int column) {
  return column < MSG_FIELD_COUNT ? msg_field_name((enum msg_field)column) : EXTRA[column].name;
}

static char *declaration(const messages_table *t) {
  msg_str sql = MSG_STR_INIT;
  for (int i = 0; i < MSG_COLUMN_COUNT; i++) {
    int column = t->order[i];
    msg_str_appendf(&sql, "%s\"%s\" %s%s", i ? ", " : "CREATE TABLE x(", column_name(column),
                    column < MSG_FIELD_COUNT ? msg_field_type((enum msg_field)column)
                                             : EXTRA[column].type,
                    i < t->visible ? "" : " HIDDEN");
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
                     column_name(column));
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
  if (argc <= 3) {
    rc = show_column(t, "topic", err);
    return rc == MSG_OK ? show_column(t, "value", err) : rc;
  }
  for (int i = 3; rc == MSG_OK && i < argc; i++)
    rc = show_column(t, argv[i], err);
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
  for (int i = 0; i < MSG_COLUMN_COUNT; i++)
    push[i] = (unsigned char)((messages_table *)table)->order[i];
  return msg_plan_best(info, push, MSG_COLUMN_COUNT);
}

static int messages_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  return msg_browse_open(table, sizeof(msg_browse), out);
}

/* The cursor of an UPDATE stays open until its last row is written. */
static int messages_close(sqlite3_vtab_cursor *cursor) {
  messages_table *t = (messages_table *)cursor->pVtab;
  if (t->browse.cursors == 1)
    msg_postponed_clear(&t->postponed);
  return msg_browse_close(cursor);
}

/* The borrowed value of a column that is not a field. options and delay_ms are not stored. */
static msg_value extra_value(const msg_opened *o, const msg_message *m, int column) {
  const msg_value null = {0};
  switch (column) {
  case MSG_COLUMN_NODE: return msg_value_text(msg_node_id(o->node));
  case MSG_COLUMN_TTL_MS: return m->timing_out ? msg_value_int(m->ttl_ms) : null;
  case MSG_COLUMN_MAX_ATTEMPTS: return m->max_attempts ? msg_value_int(m->max_attempts) : null;
  case MSG_COLUMN_PART_OF: return msg_value_text(m->part_of);
  case MSG_COLUMN_WAIT_FOR: return msg_value_text(m->wait_for);
  case MSG_COLUMN_ON_FAILURE:
    return m->wait_for ? msg_value_text(m->runs_on_failure ? "run" : "fail") : null;
  case MSG_COLUMN_RECIPIENT:
    return m->recipient_count == 1 ? msg_value_text(m->recipients[0]) : null;
  case MSG_COLUMN_DELETE_AFTER_MS:
    return m->delete_after_processing ? msg_value_int(m->delete_after_processing_ms) : null;
  case MSG_COLUMN_EVENT_ID: return msg_message_field(m, MSG_FIELD_EVENT_ID);
  case MSG_COLUMN_EVENT_TOPIC: return msg_message_field(m, MSG_FIELD_EVENT_TOPIC);
  default: return null;
  }
}

/* An UPDATE asks for all columns and says so of those it will not change: these stay unread. */
static int messages_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int position) {
  msg_browse *b = (msg_browse *)cursor;
  int column = ((messages_table *)cursor->pVtab)->order[position];
  if (sqlite3_vtab_nochange(ctx))
    return SQLITE_OK;
  msg_value extra = extra_value(b->opened, &b->m, column);
  if (column >= MSG_FIELD_COUNT)
    msg_result_value(ctx, &extra);
  else
    msg_result_field(ctx, ((msg_table *)cursor->pVtab)->c, &b->m, (enum msg_field)column);
  return SQLITE_OK;
}

/* --- writing ------------------------------------------------------------------------------- */

static int refuse_change(const char *column, msg_err *err) {
  if (strcmp(column, "state") == 0)
    return msg_err_set(err, MSG_INVALID,
                       "column state of a message cannot be changed to anything but 'ready': "
                       "DELETE cancels a job");
  return msg_err_set(err, MSG_INVALID,
                     "column %s of a message cannot be changed: only priority, deliver_at, ttl, "
                     "state and processed_by can",
                     column);
}

static bool may_change(int f) {
  return f == MSG_FIELD_PRIORITY || f == MSG_FIELD_DELIVER_AT || f == MSG_FIELD_TTL;
}

static int holds_already(msg_connection *c, const msg_message *m, int f, sqlite3_value *v,
                         bool *out, msg_err *err) {
  msg_value now;
  int rc = msg_field_value(c, m, (enum msg_field)f, &now, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_value_holds(&now, v, out, err);
  msg_value_clear(&now);
  return rc;
}

/* Setting a column to what it holds already is no change. */
static int check_unchanged(msg_connection *c, const msg_message *m, int f, sqlite3_value *v,
                           msg_err *err) {
  bool is_same;
  int rc = holds_already(c, m, f, v, &is_same, err);
  return rc != MSG_OK || is_same ? rc : refuse_change(msg_field_name((enum msg_field)f), err);
}

static int set_change(msg_update *u, int f, sqlite3_value *v, msg_err *err) {
  int64_t i = 0;
  int rc = msg_value_integer_affinity(v, msg_field_name((enum msg_field)f), err);
  if (rc != MSG_OK)
    return rc;
  if (f == MSG_FIELD_PRIORITY) {
    rc = msg_arg_int(v, "column priority", INT32_MIN, INT32_MAX, &i, err);
    u->has_priority = true;
    u->priority = (int32_t)i;
  } else if (f == MSG_FIELD_DELIVER_AT) {
    rc = msg_arg_int(v, "column deliver_at", 0, MSG_TIME_MAX_MS, &i, err);
    u->has_deliver_at = true;
    u->deliver_at_ms = i;
  } else {
    rc = sqlite3_value_type(v) == SQLITE_NULL
             ? MSG_OK
             : msg_arg_int(v, "column ttl", 0, MSG_DURATION_MAX_MS, &i, err);
    u->has_ttl = true;
    u->ttl_ms = i;
  }
  return rc;
}

/* A ttl that is named begins anew, though it is the same; but an UPDATE ... FROM gives every
 * column, whether it names it or not. */
static int read_change(msg_connection *c, const msg_message *m, int f, sqlite3_value **columns,
                       msg_update *u, msg_err *err) {
  bool is_same = false, from = !sqlite3_value_nochange(columns[MSG_FIELD_ID]);
  int rc = MSG_OK;
  const char *state = f == MSG_FIELD_STATE ? (const char *)sqlite3_value_text(columns[f]) : NULL;
  if (state && strcmp(state, msg_state_name(MSG_STATE_READY)) == 0) {
    u->makes_ready = m->state == MSG_STATE_DEAD || m->state == MSG_STATE_DELAYED;
    return MSG_OK;
  }
  if (!may_change(f))
    return check_unchanged(c, m, f, columns[f], err);
  if (f != MSG_FIELD_TTL || from)
    rc = holds_already(c, m, f, columns[f], &is_same, err);
  return rc != MSG_OK || is_same ? rc : set_change(u, f, columns[f], err);
}

/* columns: the values of the row's columns, hidden ones included. */
static int read_changes(msg_connection *c, const msg_target *target, sqlite3_value **columns,
                        msg_update *u, msg_err *err) {
  int rc = MSG_OK;
  for (int f = 0; rc == MSG_OK && f < MSG_FIELD_COUNT; f++) {
    if (sqlite3_value_nochange(columns[f]) || f == MSG_FIELD_PROCESSED_BY)
      continue;
    rc = read_change(c, &target->m, f, columns, u, err);
  }
  for (int column = MSG_FIELD_COUNT; rc == MSG_OK && column < MSG_COLUMN_COUNT; column++) {
    msg_value now = extra_value(target->opened, &target->m, column);
    bool is_same = true;
    if (!sqlite3_value_nochange(columns[column]))
      rc = msg_value_holds(&now, columns[column], &is_same, err);
    if (rc == MSG_OK && !is_same)
      rc = refuse_change(column_name(column), err);
  }
  if (rc == MSG_OK && u->ttl_ms > 0 && target->m.part_of)
    return msg_dependency_refuse_lifetime(target->m.part_of, err);
  return rc;
}

static int change(msg_browse_table *t, sqlite3_value **argv, msg_err *err) {
  sqlite3_value *seen_by = argv[2 + MSG_FIELD_PROCESSED_BY];
  msg_target target;
  if (sqlite3_value_int64(argv[0]) != sqlite3_value_int64(argv[1]))
    return refuse_change("rowid", err);
  int rc = msg_browse_target(t, argv[0], &target, err);
  if (rc != MSG_OK)
    return rc;
  msg_update u = {.expect = target.expect};
  /* An expired job counts as cancelled, so a new lifetime must not bring it back. */
  bool has_ended = (target.m.exclusive && target.m.state == MSG_STATE_EXPIRED) ||
                   (u.expect != MSG_EXPECT_ANY && u.expect != msg_expect_of(&target.m));
  rc = has_ended ? MSG_NOTFOUND : read_changes(t->table.c, &target, argv + 2, &u, err);
  if (rc == MSG_OK && !sqlite3_value_nochange(seen_by))
    rc = msg_marks_add(t->table.c, &target, seen_by, err);
  if (rc == MSG_OK && (u.has_priority || u.has_deliver_at || u.has_ttl || u.makes_ready))
    rc = msg_revive_in_order(&((messages_table *)t)->postponed, &t->rowids, &target, u, err);
  msg_message_clear(&target.m);
  return rc;
}

static int read_topic(msg_options *o, sqlite3_value *v, msg_err *err) {
  const char *topic;
  int rc = msg_arg_text(v, "column topic", &topic, err);
  if (rc != MSG_OK)
    return rc;
  o->m.topic = msg_strdup(topic);
  return o->m.topic ? MSG_OK : msg_err_nomem(err);
}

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
    rc = read_topic(&o, columns[MSG_FIELD_TOPIC], err);
  if (rc == MSG_OK)
    rc = read_node(columns[MSG_COLUMN_NODE], &node, err);
  if (rc == MSG_OK)
    rc = msg_value_read(columns[MSG_FIELD_VALUE], &o.m.value, err);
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
    return change(t, row, err);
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
    .xOpen = messages_open,
    .xClose = messages_close,
    .xFilter = msg_browse_filter,
    .xNext = msg_browse_next,
    .xEof = msg_browse_eof,
    .xColumn = messages_column,
    .xRowid = msg_browse_rowid,
    .xUpdate = messages_update,
    .xBegin = msg_table_begin,
    .xCommit = msg_table_commit,
};

int msg_table_messages_register(msg_connection *c) {
  int rc = msg_table_register(c, "msg_messages", &MODULE,
                              "INSERT INTO msg_messages(topic, value) VALUES ('news', 'hello')",
                              "Lists every message with all its columns. INSERT broadcasts one.");
  return rc == SQLITE_OK
             ? msg_table_register(
                   c, "msg_jobs", &MODULE,
                   "INSERT INTO msg_jobs(topic, value) VALUES ('mail', 'hello')",
                   "Holds the unfinished jobs. INSERT enqueues one, and DELETE cancels one.")
             : rc;
}
