/* typed_queue_stub.c - lets users drop the tables that they made with the module msg_queue, which
 * versions up to 0.8.0 had. Such a table holds no data, but SQLite needs its module to drop it. */
#include <string.h>

#include "base/str.h"
#include "ext/vtab/empty_scan.h"
#include "ext/vtab/tables.h"

static int refusal(msg_err *err) {
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "tables of the module msg_queue cannot be created, read or written: use "
                     "msg_jobs, which has their jobs, with json_object and ->>, and drop them");
}

static int refuse_create(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  msg_err err = MSG_ERR_INIT;
  (void)db, (void)aux, (void)argc, (void)argv, (void)out;
  refusal(&err);
  return msg_table_refuse(text, &err);
}

static int refuse_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  msg_err err = MSG_ERR_INIT;
  (void)out;
  refusal(&err);
  return msg_vtab_error(table, &err);
}

static int refuse_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *id) {
  (void)argc, (void)argv, (void)id;
  return refuse_open(table, NULL);
}

/* The columns are declared so that the triggers and views that name them still compile, which every
 * ALTER TABLE needs. A stored argument is an option, `name=value`, or a column, `name [TYPE]`. */
static int stub_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                        sqlite3_vtab **out, char **text) {
  msg_str sql = MSG_STR_INIT;
  bool hides_id = false;
  (void)text;
  msg_str_append(&sql, "CREATE TABLE x(");
  for (int i = 3; i < argc; i++) {
    const char *name = argv[i];
    const char *quote = strchr("\"`[", *name) ? strchr(name + 1, *name == '[' ? ']' : *name) : NULL;
    if (strchr(quote ? quote : name, '='))
      hides_id = hides_id || sqlite3_strlike("%hide_id%=%1%", name, 0) == 0;
    else if (quote)
      msg_str_appendf(&sql, "%s, ", name);
    else
      msg_str_appendf(&sql, "\"%.*s\", ", (int)strcspn(name, " \t\r\n\f"), name);
  }
  msg_str_appendf(&sql,
                  "msg_id %s, msg_state HIDDEN, msg_priority HIDDEN, msg_timestamp HIDDEN,"
                  " msg_deliver_at HIDDEN, msg_sender HIDDEN, msg_attempts HIDDEN, msg_key HIDDEN,"
                  " msg_owner HIDDEN, msg_group HIDDEN, msg_seq HIDDEN, msg_options HIDDEN)",
                  hides_id ? "HIDDEN" : "");
  int rc = sql.nomem ? SQLITE_NOMEM : msg_table_connect(db, aux, sql.s, sizeof(msg_table), 0, out);
  msg_str_clear(&sql);
  return rc;
}

int msg_table_typed_queue_stub_register(msg_connection *c) {
  static const sqlite3_module MODULE = {.xCreate = refuse_create,
                                        .xConnect = stub_connect,
                                        .xBestIndex = msg_empty_best_index,
                                        .xDisconnect = msg_table_disconnect,
                                        .xDestroy = msg_table_disconnect,
                                        .xOpen = refuse_open,
                                        .xUpdate = refuse_update};
  return msg_table_register(c, "msg_queue", &MODULE, NULL, NULL);
}
