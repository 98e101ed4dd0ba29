#include "store/local/db/connect.h"

#include <string.h>

#include "store/local/db/file_locks.h"
#include "store/local/db/local.h"

const char *msg_local_vfs(sqlite3 *host, const char *schema) {
  sqlite3_vfs *vfs = NULL;
  sqlite3_file_control(host, schema, SQLITE_FCNTL_VFS_POINTER, (void *)&vfs);
  return vfs && vfs->zName ? vfs->zName : "";
}

/* With this VFS, the writable connections of a process share one lock that keeps other processes
 * out. A read-only connection uses ordinary locks instead, and would release that lock. */
static bool locks_for_process(const char *vfs) {
  return strcmp(vfs, "unix-excl") == 0;
}

const char *msg_local_lasting_refusal(sqlite3 *host, const char *schema) {
  const char *name = sqlite3_db_filename(host, schema), *vfs = msg_local_vfs(host, schema);
  if (!name)
    return "the database is not attached";
  if (!name[0] || strcmp(vfs, "memdb") == 0)
    return "the database is in memory";
  if (sqlite3_uri_boolean(name, "nolock", 0))
    return "the file was opened with nolock=1";
  if (sqlite3_uri_boolean(name, "immutable", 0))
    return "the file was opened with immutable=1";
  if (strcmp(vfs, "unix-none") == 0)
    return "the file was opened with vfs=unix-none, which takes no locks";
  if (strcmp(vfs, "win32-none") == 0 || strcmp(vfs, "win32-longpath-none") == 0)
    return "the file was opened with vfs=win32-none or win32-longpath-none, which take no locks";
  if (locks_for_process(vfs) && sqlite3_db_readonly(host, schema) == 1)
    return "the file was opened read-only with vfs=unix-excl";
  return NULL;
}

/* Outside a write transaction, only the exclusive locking mode keeps this lock. */
static bool keeps_exclusive_lock(sqlite3 *host, const char *schema) {
  int lock = SQLITE_LOCK_NONE;
  sqlite3_file_control(host, schema, SQLITE_FCNTL_LOCKSTATE, &lock);
  return lock == SQLITE_LOCK_EXCLUSIVE && sqlite3_txn_state(host, schema) != SQLITE_TXN_WRITE;
}

/* An interrupt or an authorizer can keep the pragma from answering. */
static bool is_exclusive(sqlite3 *host, const char *schema) {
  sqlite3_stmt *stmt = NULL;
  const char *mode = NULL;
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".locking_mode", schema);
  if (sql && sqlite3_prepare_v2(host, sql, -1, &stmt, NULL) == SQLITE_OK &&
      sqlite3_step(stmt) == SQLITE_ROW)
    mode = (const char *)sqlite3_column_text(stmt, 0);
  bool exclusive = mode ? strcmp(mode, "exclusive") == 0 : keeps_exclusive_lock(host, schema);
  sqlite3_finalize(stmt);
  sqlite3_free(sql);
  return exclusive;
}

const char *msg_local_refusal(sqlite3 *host, const char *schema, bool closing) {
  const char *lasting = msg_local_lasting_refusal(host, schema);
  if (lasting)
    return lasting;
  bool exclusive = closing ? keeps_exclusive_lock(host, schema) : is_exclusive(host, schema);
  return exclusive ? "the file is in locking_mode = exclusive" : NULL;
}

static void append_escaped(msg_str *out, const char *text) {
  for (; *text; text++) {
    unsigned char byte = (unsigned char)*text;
    if (byte <= ' ' || byte > '~' || strchr("%?#&=", byte))
      msg_str_appendf(out, "%%%02x", byte);
    else
      msg_str_appendn(out, text, 1);
  }
}

void msg_local_append_uri(msg_str *out, const char *path, const char *vfs) {
  msg_str_append(out, path[0] == '/' ? "file://" : "file:");
  append_escaped(out, path);
  msg_str_append(out, "?vfs=");
  append_escaped(out, vfs);
}

int msg_local_open_file(const char *path, const char *vfs, bool writable, bool immutable,
                        sqlite3 **out) {
  int flags = SQLITE_OPEN_URI | SQLITE_OPEN_NOMUTEX | SQLITE_OPEN_PRIVATECACHE |
              (writable || locks_for_process(vfs) ? SQLITE_OPEN_READWRITE : SQLITE_OPEN_READONLY);
  msg_str uri = MSG_STR_INIT;
  msg_local_append_uri(&uri, path, vfs);
  msg_str_append(&uri, immutable ? "&immutable=1" : "");
  int code = uri.nomem ? SQLITE_NOMEM : sqlite3_open_v2(uri.s, out, flags, NULL);
  msg_str_clear(&uri);
  return code == SQLITE_OK && !immutable ? msg_local_guard_locks(*out, path) : code;
}

int msg_local_connect(msg_local_store *store, bool writable, sqlite3 **out, msg_err *err) {
  if (store->refusal)
    return msg_err_set(err, MSG_UNSUPPORTED, "no second connection can be opened, because %s",
                       store->refusal);
  sqlite3 *db = NULL;
  int rc = msg_local_open_file(store->path, store->vfs, writable, false, &db);
  if (rc == SQLITE_OK) {
    sqlite3_busy_timeout(db, 0);
    *out = db;
    return MSG_OK;
  }
  int result = db ? msg_local_error(db, "main", msg_show(store->path).s, rc, "open", err)
                  : msg_err_nomem(err);
  sqlite3_close_v2(db);
  return result;
}
