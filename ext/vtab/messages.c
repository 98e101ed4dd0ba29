/* msg_messages: every message of the queue. INSERT sends, DELETE removes, UPDATE changes priority,
 * deliver_at, ttl and state, and adds to processed_by. Hidden columns: options (INSERT: the
 * options of a send, as JSON) and node (whose queue; default the current node's), and the options
 * by name.
 *
 * msg_jobs has the same columns, of which topic and value are visible. It shows only the unfinished
 * messages that have one owner, and its INSERT enqueues. */
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "ext/convert/field.h"
#include "ext/host/values.h"
#include "ext/vtab/browse_write.h"
#include "ext/vtab/insert.h"
#include "ext/vtab/marks.h"
#include "ext/vtab/plan.h"
#include "ext/vtab/revive.h"
#include "model/rpc.h"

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

/* --- what an UPDATE has read --------------------------------------------------------------- */

/* An UPDATE ... FROM and many ORMs give every column, also those that they leave as they were read.
 * A column changes only if it differs from the scan, because the message may have changed since. */
typedef struct msg_scanned_columns {
  uint32_t hashes[MSG_COLUMN_COUNT];
  int64_t priority, deliver_at_ms, ttl_ms;
  bool is_job, is_call;
} scanned_columns;

static uint32_t hash_of(const msg_value *v) {
  const uint64_t seed = MSG_HASH_INIT + v->type;
  const uint64_t hash = v->type == MSG_INT ? msg_hash_bytes(seed, &v->i, sizeof v->i)
                        : v->type == MSG_REAL
                            ? msg_hash_bytes(seed, &v->r, sizeof v->r)
                            : msg_hash_bytes(seed, v->p, v->type == MSG_NULL ? 0 : v->n);
  return (uint32_t)(hash ^ hash >> 32);
}

static int note_columns(const msg_browse *b, scanned_columns *out, msg_err *err) {
  const msg_message *m = &b->m;
  *out = (scanned_columns){.priority = m->priority,
                           .deliver_at_ms = msg_message_field(m, MSG_FIELD_DELIVER_AT).i,
                           .ttl_ms = msg_message_field(m, MSG_FIELD_TTL).i,
                           .is_job = m->exclusive,
                           .is_call = msg_rpc_is_call(m)};
  for (int column = 0; column < MSG_COLUMN_COUNT; column++) {
    msg_value v = extra_value(b->opened, m, column);
    if (column < MSG_FIELD_COUNT && msg_field_value(((msg_table *)b->base.pVtab)->c, m,
                                                    (enum msg_field)column, &v, err) != MSG_OK)
      return err->rc;
    out->hashes[column] = hash_of(&v);
    msg_value_clear(&v);
  }
  return MSG_OK;
}

/* The scan of an UPDATE reads all fields. */
static int messages_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  msg_browse *b = (msg_browse *)cursor;
  msg_err err = MSG_ERR_INIT;
  msg_rowid *row = msg_browse_record(b);
  if (!row)
    return SQLITE_NOMEM;
  *out = row->number;
  if (!b->is_writer || b->unused)
    return SQLITE_OK;
  if (!row->columns && !(row->columns = msg_alloc(sizeof *row->columns)))
    return SQLITE_NOMEM;
  return note_columns(b, row->columns, &err) == MSG_OK ? SQLITE_OK
                                                       : msg_vtab_error(cursor->pVtab, &err);
}

/* Sets *out unless the UPDATE gives the column a value that differs from the scanned one. */
static int is_as_scanned(const scanned_columns *scanned, int column, sqlite3_value *v, bool *out,
                         msg_err *err) {
  msg_value given;
  *out = sqlite3_value_nochange(v);
  const int rc = *out ? MSG_OK : msg_value_read(v, &given, err);
  if (*out || rc != MSG_OK)
    return rc;
  const int64_t *exact = column == MSG_FIELD_PRIORITY     ? &scanned->priority
                         : column == MSG_FIELD_DELIVER_AT ? &scanned->deliver_at_ms
                         : column == MSG_FIELD_TTL        ? &scanned->ttl_ms
                                                          : NULL;
  *out = hash_of(&given) == scanned->hashes[column] &&
         (!exact || given.type != MSG_INT || given.i == *exact);
  return MSG_OK;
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

static int read_change(const msg_rowid *row, int column, sqlite3_value *v, msg_update *u,
                       msg_err *err) {
  if (column == MSG_FIELD_PRIORITY || column == MSG_FIELD_DELIVER_AT || column == MSG_FIELD_TTL)
    return set_change(u, column, v, err);
  const char *state = column == MSG_FIELD_STATE ? (const char *)sqlite3_value_text(v) : NULL;
  if (!state || strcmp(state, msg_state_name(MSG_STATE_READY)) != 0)
    return refuse_change(column_name(column), err);
  u->makes_ready = row->state == MSG_STATE_DEAD || row->state == MSG_STATE_DELAYED;
  return MSG_OK;
}

/* A ttl that is named begins anew, though it is the same; but an UPDATE ... FROM gives every
 * column, whether it names it or not. */
static int read_changes(const msg_rowid *row, sqlite3_value **columns, msg_update *u,
                        bool *adds_marks, msg_err *err) {
  const bool renews = sqlite3_value_nochange(columns[MSG_FIELD_ID]) &&
                      !sqlite3_value_nochange(columns[MSG_FIELD_TTL]);
  int rc = MSG_OK;
  for (int column = 0; rc == MSG_OK && column < MSG_COLUMN_COUNT; column++) {
    bool is_same;
    rc = is_as_scanned(row->columns, column, columns[column], &is_same, err);
    if (column == MSG_FIELD_PROCESSED_BY)
      *adds_marks = !is_same;
    else if (rc == MSG_OK && (!is_same || (column == MSG_FIELD_TTL && renews)))
      rc = read_change(row, column, columns[column], u, err);
  }
  return rc;
}

/* Marks and the jobs of sets need the whole message, and are written one by one. So is a change
 * that is going to fail, so that the statement ends at its row. */
static int change_target(messages_table *t, msg_target *target, sqlite3_value **columns,
                         msg_err *err) {
  const msg_rowid *row = target->row;
  const struct msg_browse_writes *writes = &t->browse.writes;
  /* The caller of a call waits no longer than its expiry. */
  msg_update u = {.keeps_alive = !row->columns->is_call, .expect = target->expect};
  bool adds_marks = false;
  /* An expired job counts as cancelled, so a new lifetime must not bring it back. */
  if (row->columns->is_job && row->state == MSG_STATE_EXPIRED)
    return MSG_NOTFOUND;
  int rc = read_changes(row, columns, &u, &adds_marks, err);
  const bool edits = u.has_priority || u.has_deliver_at || u.has_ttl || u.makes_ready;
  if (rc != MSG_OK || (!edits && !adds_marks))
    return rc;
  /* A claimed job cannot be moved. A statement that has picked just this job fails for that. */
  const bool may_fail = u.has_deliver_at && (row->state == MSG_STATE_CLAIMED ||
                                             (writes->has_one_id && writes->asked == 1));
  if (u.has_deliver_at && !may_fail)
    u.expect.refused |= 1U << MSG_STATE_CLAIMED;
  if (!adds_marks && !row->uses_sets && !(may_fail && writes->asked > 1))
    return msg_edit_add(&t->browse.batch, target->opened->node, &target->call,
                        &(msg_edit){row->id, false, u}, false, err);
  rc = msg_target_read(&t->browse, target, err);
  if (rc == MSG_OK && u.ttl_ms > 0 && target->m.part_of)
    rc = msg_dependency_refuse_lifetime(target->m.part_of, err);
  if (rc == MSG_OK && adds_marks)
    rc = msg_marks_add(t->browse.table.c, target, columns[MSG_FIELD_PROCESSED_BY], err);
  return rc == MSG_OK && edits
             ? msg_revive_in_order(&t->postponed, &t->browse.rowids, target, u, err)
             : rc;
}

static int change(msg_browse_table *t, sqlite3_value **argv, msg_err *err) {
  msg_target target;
  if (sqlite3_value_int64(argv[0]) != sqlite3_value_int64(argv[1]))
    return refuse_change("rowid", err);
  int rc = msg_target_begin(t, argv[0], "UPDATE", &target, err);
  if (rc == MSG_OK)
    rc = target.row->columns
             ? change_target((messages_table *)t, &target, argv + 2, err)
             : msg_err_set(
                   err, MSG_UNSUPPORTED,
                   "this SQLite has not read all columns for an UPDATE: use another version");
  return msg_target_end(t, &target, rc, err);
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
    .xRowid = messages_rowid,
    .xUpdate = messages_update,
    .xBegin = msg_table_begin,
    .xSync = msg_browse_sync,
    .xCommit = msg_table_commit,
    .xRollback = msg_browse_rollback,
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
