/* msg_acks: an INSERT acknowledges a claim. The table has no rows.
 *
 * Unlike msg_ack(), an INSERT makes drivers open their implicit transaction, and it reports a lost
 * lease as a constraint error, which makes the worker roll back. */
#include "base/mem.h"
#include "base/str.h"
#include "ext/host/values.h"
#include "ext/vtab/tables.h"

enum { COLUMN_ID, COLUMN_TOKEN, COLUMN_NODE, COLUMN_ALLOW_LAPSED, COLUMN_RESULT };

static int acks_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                        sqlite3_vtab **out, char **text) {
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  return msg_table_connect(
      db, aux,
      "CREATE TABLE x(id TEXT, token TEXT, node TEXT HIDDEN, allow_lapsed INTEGER HIDDEN,"
      " result HIDDEN)",
      sizeof(msg_table), MSG_TABLE_CONSTRAINT, out);
}

static int read_token(sqlite3_value *v, char out[MSG_OID_HEX + 1], msg_err *err) {
  const char *text;
  msg_oid token;
  int rc = msg_arg_text(v, "column token", &text, err);
  if (rc != MSG_OK)
    return rc;
  if (!msg_oid_parse(text, &token))
    return msg_err_set(err, MSG_INVALID,
                       "'%s' is not a valid claim token: give the token that msg_claim returned",
                       msg_show(text).s);
  msg_oid_hex(&token, out);
  return MSG_OK;
}

static int acknowledge(msg_table *t, sqlite3_value **columns, msg_err *err) {
  msg_settle how = {.verb = MSG_SETTLE_ACK};
  char id[MSG_OID_HEX + 1], token[MSG_OID_HEX + 1];
  msg_value result = {0};
  msg_settle_item item = {.result = &result};
  const char *node = NULL;
  msg_opened *o;
  msg_call call;
  int rc = msg_arg_oid(columns[COLUMN_ID], "column id", &item.id, err);
  if (rc == MSG_OK && sqlite3_value_type(columns[COLUMN_TOKEN]) != SQLITE_NULL) {
    rc = read_token(columns[COLUMN_TOKEN], token, err);
    item.token = token;
  }
  if (rc == MSG_OK && sqlite3_value_type(columns[COLUMN_NODE]) != SQLITE_NULL)
    rc = msg_arg_text(columns[COLUMN_NODE], "column node", &node, err);
  if (rc == MSG_OK)
    rc = msg_arg_bool(columns[COLUMN_ALLOW_LAPSED], "column allow_lapsed", &how.allow_lapsed, err);
  if (rc == MSG_OK)
    rc = msg_value_read(columns[COLUMN_RESULT], &result, err);
  if (rc == MSG_OK)
    rc = msg_run_truncate(&result, MSG_RUN_FIELD_MAX, err);
  if (rc == MSG_OK)
    rc = msg_table_call(t, node, MSG_CALL_WRITE, &o, &call, err);
  if (rc == MSG_OK)
    rc = msg_node_settle(o->node, &call, &how, &item, 1, err);
  msg_value_clear(&result);
  if (rc != MSG_OK || item.done)
    return rc;
  msg_oid_hex(&item.id, id);
  return msg_err_set(err, MSG_LOCKED,
                     "the lease on message '%s' has ended or is not yours: roll back, because "
                     "another worker may do this job",
                     id);
}

/* Every call is an INSERT, because there are no rows to update or delete. */
static int acks_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  msg_table *t = (msg_table *)table;
  sqlite3 *db = msg_connection_db(t->c);
  msg_err err = MSG_ERR_INIT;
  (void)argc;
  *rowid = sqlite3_last_insert_rowid(db); /* The host's last_insert_rowid() stays as it is. */
  err.rc = acknowledge(t, argv + 2, &err);
  if (err.rc == MSG_OK)
    return SQLITE_OK;
  int code = msg_vtab_error(table, &err);
  return err.rc == MSG_LOCKED ? SQLITE_CONSTRAINT : code;
}

/* --- an empty scan ------------------------------------------------------------------------- */

static int acks_best_index(sqlite3_vtab *table, sqlite3_index_info *info) {
  (void)table;
  info->estimatedCost = 1;
  return SQLITE_OK;
}

static int acks_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  (void)table;
  *out = msg_zalloc(sizeof **out);
  return *out ? SQLITE_OK : SQLITE_NOMEM;
}

static int acks_close(sqlite3_vtab_cursor *cursor) {
  msg_free(cursor);
  return SQLITE_OK;
}

static int acks_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                       sqlite3_value **argv) {
  (void)cursor, (void)number, (void)plan, (void)argc, (void)argv;
  return SQLITE_OK;
}

static int acks_eof(sqlite3_vtab_cursor *cursor) {
  (void)cursor;
  return 1;
}

static int acks_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int column) {
  (void)cursor, (void)ctx, (void)column;
  return SQLITE_OK;
}

static int acks_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  (void)cursor;
  *out = 0;
  return SQLITE_OK;
}

static int acks_next(sqlite3_vtab_cursor *cursor) {
  (void)cursor;
  return SQLITE_OK;
}

static const sqlite3_module MODULE = {
    .xCreate = acks_connect,
    .xConnect = acks_connect,
    .xBestIndex = acks_best_index,
    .xDisconnect = msg_table_disconnect,
    .xDestroy = msg_table_disconnect,
    .xOpen = acks_open,
    .xClose = acks_close,
    .xFilter = acks_filter,
    .xEof = acks_eof,
    .xColumn = acks_column,
    .xRowid = acks_rowid,
    .xNext = acks_next,
    .xUpdate = acks_update,
    .xBegin = msg_table_begin,
};

int msg_table_acks_register(msg_connection *c) {
  return msg_table_register(c, "msg_acks", &MODULE);
}
