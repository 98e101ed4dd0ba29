/* The two virtual tables by which SQLite tells of its transactions and of its end: msg_outbox,
 * which has no rows, and msg_owner, which nobody reads. */
#include "base/mem.h"
#include "engine/write/commit.h"
#include "ext/connection/files.h"
#include "ext/connection/state.h"
#include "ext/vtab/empty_scan.h"
#include "ext/vtab/tables.h"

#define NAME  "msg_outbox"
#define OWNER "msg_owner"

typedef struct marker_table {
  sqlite3_vtab base; /* The first two members are those of msg_table. */
  msg_connection *c; /* a reference */
  bool temp;
} marker_table;

static int table_new(sqlite3 *db, msg_connection *c, const char *columns, marker_table **out) {
  int rc = sqlite3_declare_vtab(db, columns);
  if (rc != SQLITE_OK)
    return rc;
  marker_table *t = msg_zalloc(sizeof *t);
  if (!t)
    return SQLITE_NOMEM;
  t->c = c;
  msg_connection_ref(c);
  *out = t;
  return SQLITE_OK;
}

/* --- msg_outbox ---------------------------------------------------------------------------- */

static int marker_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                          sqlite3_vtab **out, char **error) {
  msg_connection *c = aux;
  bool temp = sqlite3_stricmp(argv[1], "temp") == 0;
  (void)argc;
  if (sqlite3_stricmp(argv[2], NAME) != 0 || (!temp && sqlite3_stricmp(argv[1], "main") != 0)) {
    *error = sqlite3_mprintf("msg: INVALID: module " NAME " is private: it makes no other table");
    return SQLITE_ERROR;
  }
  marker_table *t;
  int rc = table_new(db, c, "CREATE TABLE x(marker)", &t);
  if (rc != SQLITE_OK)
    return rc;
  t->temp = temp;
  c->temp_up += temp; /* The kept marker can still hold the table of an earlier schema. */
  msg_connection_table_up(c);
  *out = &t->base;
  return SQLITE_OK;
}

static int marker_disconnect(sqlite3_vtab *vtab) {
  marker_table *t = (marker_table *)vtab;
  msg_connection *c = t->c;
  c->temp_up -= t->temp;
  c->keeps_marker &= !t->temp;
  msg_free(t);
  msg_connection_table_down(c);
  msg_connection_unref(c);
  return SQLITE_OK;
}

/* A marker of ours: what stands behind the list's end is in. */
static int marker_update(sqlite3_vtab *vtab, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  msg_connection *c = ((marker_table *)vtab)->c;
  (void)argc, (void)argv;
  if (!msg_undo_accept_marker(&c->undo)) {
    msg_err err = MSG_ERR_INIT;
    msg_err_set(&err, MSG_INVALID, "table " NAME " is private: send by msg_send");
    return msg_vtab_error(vtab, &err);
  }
  *rowid = sqlite3_last_insert_rowid(c->db); /* so the host's own stays */
  return SQLITE_OK;
}

static msg_undo_journal *journal_of(sqlite3_vtab *vtab) {
  return &((marker_table *)vtab)->c->undo;
}

static int marker_begin(sqlite3_vtab *vtab) {
  journal_of(vtab)->joined = true;
  return SQLITE_OK;
}

/* The last step before SQLite's own commit, which may still fail. */
static int marker_sync(sqlite3_vtab *vtab) {
  msg_connection *c = ((marker_table *)vtab)->c;
  int code = msg_table_sync(vtab);
  if (code != SQLITE_OK)
    return code;
  msg_err err = MSG_ERR_INIT;
  if (c->undo.failed_update_end)
    msg_err_set(&err, MSG_MISUSE,
                "the transaction is rolled back, because an UPDATE ... FROM of the queue failed "
                "halfway: to continue after such an error, roll back to an earlier SAVEPOINT");
  else
    err.rc = c->txn.prepare_rc = msg_txn_prepare(&c->txn, &err);
  if (err.rc == MSG_OK && c->txn.channels) /* The local store checks its own writes. */
    err.rc = msg_files_check_locks(c, SQLITE_TXN_WRITE, &err);
  return err.rc == MSG_OK ? SQLITE_OK : msg_vtab_error(vtab, &err);
}

int msg_table_marker_commit(sqlite3_vtab *vtab) {
  msg_connection *c = ((marker_table *)vtab)->c;
  c->undo.joined = false;
  c->keeps_marker = c->temp_up > 0;
  msg_txn_commit(&c->txn);
  msg_undo_finish(journal_of(vtab), false);
  return msg_table_commit(vtab);
}

int msg_table_marker_rollback(sqlite3_vtab *vtab) {
  journal_of(vtab)->joined = false;
  msg_txn_rollback(&((marker_table *)vtab)->c->txn);
  msg_undo_finish(journal_of(vtab), true);
  return SQLITE_OK;
}

void msg_table_marker_follow(sqlite3_vtab *vtab) {
  const msg_connection *c = ((marker_table *)vtab)->c;
  msg_undo_journal *journal = journal_of(vtab);
  if (!journal->joined && !journal->reporter &&
      journal->n + journal->mark_count + c->txn.buffer.n == 0)
    journal->reporter = vtab;
}

/* The marker's table reports unless msg_acks has joined before it. */
static bool reports(sqlite3_vtab *vtab) {
  const void *reporter = journal_of(vtab)->reporter;
  return reporter ? reporter == vtab : vtab->pModule->xBegin == marker_begin;
}

int msg_table_marker_savepoint(sqlite3_vtab *vtab, int level) {
  if (!reports(vtab))
    return SQLITE_OK;
  return msg_undo_savepoint(((marker_table *)vtab)->c, level) == MSG_OK ? SQLITE_OK : SQLITE_NOMEM;
}

int msg_table_marker_release(sqlite3_vtab *vtab, int level) {
  if (reports(vtab))
    msg_undo_release(journal_of(vtab), level);
  return SQLITE_OK;
}

int msg_table_marker_rollback_to(sqlite3_vtab *vtab, int level) {
  if (reports(vtab))
    msg_undo_rollback_to(((marker_table *)vtab)->c, level);
  return SQLITE_OK;
}

static const sqlite3_module MARKER_MODULE = {
    .iVersion = 2,
    .xCreate = marker_connect, /* the same: eponymous as well */
    .xConnect = marker_connect,
    MSG_EMPTY_SCAN,
    .xDisconnect = marker_disconnect,
    .xDestroy = marker_disconnect,
    .xUpdate = marker_update,
    .xBegin = marker_begin,
    .xSync = marker_sync,
    .xCommit = msg_table_marker_commit,
    .xRollback = msg_table_marker_rollback,
    .xSavepoint = msg_table_marker_savepoint,
    .xRelease = msg_table_marker_release,
    .xRollbackTo = msg_table_marker_rollback_to,
};

/* --- the owner of what is kept ------------------------------------------------------------- */

static int owner_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **error) {
  msg_connection *c = aux;
  (void)argc, (void)argv, (void)error;
  marker_table *t;
  int rc = table_new(db, c, "CREATE TABLE x(unused)", &t);
  if (rc != SQLITE_OK)
    return rc;
  c->owner_up = true;
  *out = &t->base;
  return SQLITE_OK;
}

/* Where sqlite3_close disconnects it, it still asks whether statements are left. */
static int owner_disconnect(sqlite3_vtab *vtab) {
  msg_connection *c = ((marker_table *)vtab)->c;
  msg_free(vtab);
  c->owner_up = false;
  msg_connection_release(c);
  msg_connection_unref(c);
  return SQLITE_OK;
}

/* Eponymous only, so that no schema reset touches it, and read by nobody. */
static const sqlite3_module OWNER_MODULE = {
    .xConnect = owner_connect,
    MSG_EMPTY_SCAN,
    .xDisconnect = owner_disconnect,
};

static int add(msg_connection *c, const char *name, const sqlite3_module *module,
               const char *summary) {
  int rc = msg_connection_add_help(c, (msg_help){"table", name, NULL, summary, .internal = true});
  return rc == SQLITE_OK ? msg_table_register(c, name, module, NULL, NULL) : rc;
}

int msg_table_marker_register(msg_connection *c) {
  int rc = add(c, NAME, &MARKER_MODULE, "Reports commits. The table msg_pending shows the outbox.");
  return rc == SQLITE_OK ? add(c, OWNER, &OWNER_MODULE, "Reports the connection's close.") : rc;
}
