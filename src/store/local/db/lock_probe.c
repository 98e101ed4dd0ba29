#include "store/local/db/lock_probe.h"

#include "base/patience.h"
#include "store/local/db/connect.h"

enum { LONG_LOCK_MS = 1000 };

/* The version changes with each commit of another connection. A failure leaves *out as it is. */
static int read_version(sqlite3 *db, int64_t *out) {
  sqlite3_stmt *stmt = NULL;
  int code = sqlite3_prepare_v2(db, "PRAGMA data_version", -1, &stmt, NULL);
  if (code == SQLITE_OK && sqlite3_step(stmt) == SQLITE_ROW)
    *out = sqlite3_column_int64(stmt, 0);
  return code == SQLITE_OK ? sqlite3_finalize(stmt) : code;
}

/* Busy writers can leave no gap in which to take the lock, but their commits show. The first commit
 * may end a long transaction that was nearly over, so the next transaction gets a full second. */
static int watch(const msg_host *host, sqlite3 *db, bool *out, msg_err *err) {
  bool host_reads = sqlite3_txn_state(host->db, host->schema) == SQLITE_TXN_READ;
  msg_patience patience = msg_patience_of(LONG_LOCK_MS);
  int64_t version = 0;
  int commits = 0, code;
  while ((code = sqlite3_exec(db, "BEGIN IMMEDIATE; ROLLBACK", NULL, NULL, NULL)) == SQLITE_BUSY) {
    int64_t before = version;
    if ((code = read_version(db, &version)) != SQLITE_OK && code != SQLITE_BUSY)
      break;
    /* With a rollback journal, a writer keeps new readers out while it waits for the host's end. */
    if (code == SQLITE_BUSY && host_reads)
      break;
    if (before != 0 && version != before) {
      if (++commits > 1)
        break;
      patience = msg_patience_of(LONG_LOCK_MS);
    }
    int rc = msg_patience_wait(&patience, host->interrupted(host->arg), "doctor", err);
    *out = rc == MSG_BUSY;
    if (rc != MSG_OK)
      return *out ? MSG_OK : rc;
  }
  return code == SQLITE_NOMEM ? msg_err_nomem(err) : MSG_OK;
}

int msg_local_stays_locked(const msg_host *host, bool *out, msg_err *err) {
  *out = false;
  if (sqlite3_txn_state(host->db, host->schema) == SQLITE_TXN_WRITE ||
      msg_local_refusal(host->db, host->schema, false))
    return MSG_OK;
  sqlite3 *db = NULL;
  int rc = MSG_OK;
  int code = msg_local_open_file(sqlite3_db_filename(host->db, host->schema),
                                 msg_local_vfs(host->db, host->schema), true, false, &db);
  if (code == SQLITE_NOMEM) {
    rc = msg_err_nomem(err);
  } else if (code == SQLITE_OK && !sqlite3_db_readonly(db, "main")) {
    /* The host may have opened the file read-only, so closing must not change the file either. */
    sqlite3_db_config(db, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, NULL);
    rc = watch(host, db, out, err);
  }
  sqlite3_close_v2(db);
  return rc;
}
