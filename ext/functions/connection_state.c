/* These functions do what most drivers cannot: tell what a connection has open, or wake it. */
#include <stdatomic.h>

#include "base/process.h"
#include "ext/connection/state.h"
#include "ext/functions/functions.h"

static int count_running_statements(sqlite3 *db) {
  int count = 0;
  for (sqlite3_stmt *s = sqlite3_next_stmt(db, NULL); s; s = sqlite3_next_stmt(db, s))
    count += sqlite3_stmt_busy(s) != 0;
  return count;
}

/* A process can load several copies of the extension, and each has its own claims and serials. */
static uint32_t library_id(void) {
  static _Atomic uint32_t id;
  if (!id) {
    uint32_t none = 0, random;
    msg_process_random(&random, sizeof random);
    atomic_compare_exchange_strong(&id, &none, random | 1);
  }
  return id;
}

int msg_run_connection_state(msg_invocation *in, msg_err *err) {
  (void)err;
  sqlite3 *db = sqlite3_context_db_handle(in->ctx);
  unsigned version = 0;
  sqlite3_file_control(db, "main", SQLITE_FCNTL_DATA_VERSION, &version);
  char json[160];
  /* The statement that calls this function is running too, and is not counted. */
  sqlite3_snprintf(sizeof json, json,
                   "{\"in_transaction\":%s,\"open_statements\":%d,\"serial\":%lld,"
                   "\"data_version\":%u,\"library\":%u}",
                   sqlite3_get_autocommit(db) ? "false" : "true", count_running_statements(db) - 1,
                   (long long)in->c->serial, version, library_id());
  sqlite3_result_text(in->ctx, json, -1, SQLITE_TRANSIENT);
  sqlite3_result_subtype(in->ctx, 'J');
  return MSG_OK;
}

/* A file's data version changes with each commit, so it tells one transaction from the next. */
int msg_run_write_transaction(msg_invocation *in, msg_err *err) {
  int64_t serial = 0;
  int rc = msg_in_int(in, 0, "serial", 1, INT64_MAX, &serial, err);
  bool is_busy = false;
  const msg_connection *c = rc == MSG_OK ? msg_connection_try_enter(serial, &is_busy) : NULL;
  if (!is_busy)
    sqlite3_result_int(in->ctx, 0);
  if (!c)
    return rc;
  const char *schema = c->current && c->current->schema ? c->current->schema : "main";
  unsigned version = 0;
  if (sqlite3_txn_state(c->db, schema) == SQLITE_TXN_WRITE) {
    sqlite3_file_control(c->db, schema, SQLITE_FCNTL_DATA_VERSION, &version);
    sqlite3_result_int64(in->ctx, (int64_t)version + 1);
  }
  sqlite3_mutex_leave(sqlite3_db_mutex(c->db));
  return MSG_OK;
}

int msg_run_wake(msg_invocation *in, msg_err *err) {
  int64_t serial = 0;
  int rc = msg_in_int(in, 0, "serial", 1, INT64_MAX, &serial, err);
  if (rc == MSG_OK)
    sqlite3_result_int(in->ctx, msg_connection_wake(serial));
  return rc;
}
