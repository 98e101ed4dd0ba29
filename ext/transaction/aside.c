#include "ext/transaction/aside.h"

#include <string.h>

#include "engine/monitor/monitor.h"
#include "engine/worker/renewal.h"
#include "ext/connection/intake.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"
#include "ext/host/program.h"

int msg_aside_pragma(msg_connection *c, const msg_opened *o, const char *name, char *out,
                     size_t size, msg_err *err) {
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".%s", o->schema, name);
  if (!sql)
    return msg_err_nomem(err);
  int rc = msg_nested_text(c, sql, out, size, err);
  sqlite3_free(sql);
  return rc;
}

static void close_aside(msg_opened *o) {
  if (o->aside)
    o->aside->ops->session_close(o->aside);
  o->aside = NULL;
}

/* Not inside a write, which a verb may have begun that uses them. */
void msg_aside_yield(msg_connection *c) {
  for (msg_opened *o = c->nodes; o; o = o->next) {
    if ((!o->aside && !o->attached && !o->monitor && !o->intake &&
         !msg_renewal_is_threaded(o->renewal)) ||
        sqlite3_txn_state(c->db, NULL) == SQLITE_TXN_WRITE)
      continue;
    const char *refusal = msg_opened_refusal(o);
    if (!refusal)
      continue;
    if (o->monitor)
      sqlite3_log(SQLITE_WARNING, "msg: msg_monitor was stopped, because %s", refusal);
    msg_monitor_stop(o->monitor);
    o->monitor = NULL;
    msg_renewal_stop_thread(o->renewal);
    msg_intake_disconnect(o->intake);
    close_aside(o);
    if (o->attached)
      msg_node_detach(o->node);
    o->attached = false;
  }
}

/* One that could never read the file (encrypted, locked for good by the host itself) is of no use.
 * A busy one is: the wait will say so. */
static int try_aside(msg_opened *o, msg_err *err) {
  int64_t at_ms;
  int rc = o->aside->ops->deadline(o->aside, &at_ms, err);
  return rc == MSG_BUSY ? MSG_OK : rc;
}

bool msg_aside_allowed(msg_opened *o) {
  return !o->adapter->allows_aside || o->adapter->allows_aside(o);
}

static int open_aside(msg_opened *o, msg_err *err) {
  int rc = msg_node_open_session(o->node, -1, &o->aside, err);
  if (rc == MSG_OK && o->adapter->bind_aside)
    o->adapter->bind_aside(o);
  return rc == MSG_OK ? try_aside(o, err) : rc;
}

int msg_aside_open(msg_opened *o, msg_err *err) {
  if (o->aside || o->aside_refused || msg_opened_refusal(o))
    return MSG_OK;
  int rc = open_aside(o, err);
  if (rc == MSG_OK)
    return MSG_OK;
  close_aside(o);
  if (rc == MSG_NOMEM || rc == MSG_INTERRUPTED)
    return rc;
  /* What it cannot read (encrypted, forbidden) stays so. Anything else may pass, such as the
   * journal of a process that was killed: do without it this time. */
  o->aside_refused = rc == MSG_CORRUPT || rc == MSG_AUTH || rc == MSG_UNSUPPORTED;
  return MSG_OK;
}

/* Number of the node's schema, as programs name it; -1 unknown. */
static int schema_number(msg_connection *c, const msg_opened *o) {
  sqlite3_stmt *stmt = NULL;
  int number = -1;
  if (msg_nested_prepare(c, "PRAGMA database_list", &stmt, NULL) != MSG_OK)
    return -1;
  while (number < 0 && sqlite3_step(stmt) == SQLITE_ROW)
    if (sqlite3_stricmp((const char *)sqlite3_column_text(stmt, 1), o->schema) == 0)
      number = sqlite3_column_int(stmt, 0);
  sqlite3_finalize(stmt);
  return number;
}

bool msg_aside_would_help(msg_connection *c, msg_opened *o, bool ignores_reads) {
  char mode[16];
  int number = schema_number(c, o);
  if (number < 0 || number > 63 ||
      msg_aside_pragma(c, o, "journal_mode", mode, sizeof mode, NULL) != MSG_OK ||
      strcmp(mode, "wal") != 0)
    return false;
  for (sqlite3_stmt *s = sqlite3_next_stmt(c->db, NULL); s && !ignores_reads;
       s = sqlite3_next_stmt(c->db, s)) {
    msg_program program = {0};
    if (sqlite3_stmt_busy(s) &&
        (!sqlite3_sql(s) || msg_program_visit(c->db, s, &program, NULL, NULL) != SQLITE_OK ||
         (program.schemas & UINT64_C(1) << number)))
      return false;
  }
  return true;
}
