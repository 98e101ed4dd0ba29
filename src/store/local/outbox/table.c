#include "store/local/outbox/table.h"

#include <string.h>

#include "base/file.h"
#include "base/hash.h"
#include "base/mem.h"
#include "base/patience.h"
#include "base/str.h"
#include "store/local/db/connect.h"
#include "store/local/db/local.h"
#include "store/local/outbox/changes.h"
#include "store/local/outbox/sync.h"

#define TABLE  "@.msg_store_outbox"
#define FIELDS "SELECT seq, writer, batch, created_at FROM " TABLE
/* After an ANALYZE that saw few rows or only one destination, SQLite would choose to scan. */
#define ROWS FIELDS " INDEXED BY msg_store_outbox_destination WHERE destination = ?"
#define SCAN FIELDS " NOT INDEXED WHERE destination = ?"
#define ROW  "seq = ?2 AND batch = ?3 AND destination = ?"

/* This byte of a database header is 2 in WAL mode. */
#define WRITE_VERSION_OFFSET 18

enum statement {
  CREATE,
  INDEX,
  LOCK,
  PROBE,
  OLDEST,
  NEWEST,
  SCAN_OLDEST,
  SCAN_NEWEST,
  BODY,
  INSERT,
  REMOVE,
  STATEMENTS
};

const char msg_local_outbox_sql[] =
    "CREATE TABLE IF NOT EXISTS " TABLE "(seq INTEGER PRIMARY KEY,"
    " destination TEXT NOT NULL, writer BLOB NOT NULL, batch INTEGER NOT NULL,"
    " created_at INTEGER NOT NULL, body BLOB NOT NULL)";
const char msg_local_outbox_index_sql[] =
    "CREATE INDEX IF NOT EXISTS " TABLE "_destination ON msg_store_outbox(destination)";

/* Parameter 1 is always the destination, and its aliases are bound from this one on. */
enum { FIRST_ALIAS = 6 };

static const char *const SQL[STATEMENTS] = {
    [CREATE] = msg_local_outbox_sql,
    [INDEX] = msg_local_outbox_index_sql,
    [LOCK] = "DELETE FROM " TABLE " WHERE 0",
    [PROBE] = "SELECT 1 FROM " TABLE " WHERE 0",
    [OLDEST] = ROWS "1",
    [NEWEST] = ROWS "1",
    [SCAN_OLDEST] = SCAN "1",
    [SCAN_NEWEST] = SCAN "1",
    [BODY] = "SELECT body FROM " TABLE " WHERE seq = ?2",
    [INSERT] = "INSERT INTO " TABLE "(destination, writer, batch, created_at, body)"
               " VALUES (?1, ?2, ?3, ?4, ?5)",
    [REMOVE] = "DELETE FROM " TABLE " WHERE " ROW "1",
};

/* These statements go on with one text for each alias, and then end. SQLite merges the parts of a
 * union in the order of the index, whereas it would sort all rows of an IN. */
static const struct {
  const char *alias, *end;
} REST[STATEMENTS] = {
    [OLDEST] = {" UNION ALL " ROWS, " ORDER BY seq"},
    [NEWEST] = {" UNION ALL " ROWS, " ORDER BY seq DESC"},
    [SCAN_OLDEST] = {" UNION ALL " SCAN, " ORDER BY seq"},
    [SCAN_NEWEST] = {" UNION ALL " SCAN, " ORDER BY seq DESC"},
    [REMOVE] = {" OR " ROW, ""},
};

struct msg_outbox_table {
  sqlite3 *db;
  bool own; /* db is not the host's connection */
  const char *schema;
  const msg_address *address;
  bool has_scope; /* The next two members have been read. */
  msg_outbox_scope scope;
  msg_texts aliases;
  const msg_outbox_file *file;
  sqlite3_stmt *statements[STATEMENTS];
};

/* --- the host's files ---------------------------------------------------------------------- */

/* SQLite before 3.39 cannot list its schemas without SQL, so only main has an outbox there. */
static const char *schema_at(sqlite3 *db, int index) {
#if SQLITE_VERSION_NUMBER >= 3039000
  if (sqlite3_libversion_number() >= 3039000)
    return sqlite3_db_name(db, index);
#endif
  (void)db;
  return index == 0 ? "main" : NULL;
}

static bool describe_file(void *host, int index, msg_outbox_file *out) {
  const char *schema = schema_at(host, index);
  if (!schema)
    return false;
  const char *path = sqlite3_db_filename(host, schema), *vfs = msg_local_vfs(host, schema);
  *out = (msg_outbox_file){.path = path && strcmp(vfs, "memdb") != 0 ? path : "",
                           .vfs = vfs,
                           .lockless = msg_local_lasting_refusal(host, schema) != NULL,
                           .written = sqlite3_txn_state(host, schema) == SQLITE_TXN_WRITE,
                           .read_only = sqlite3_db_readonly(host, schema) == 1};
  return true;
}

static void identify(msg_outbox_file *file) {
  msg_file_id id;
  uint64_t inode = msg_file_identify(file->path, &id) ? id.inode : 0;
  uint64_t locking = msg_hash_text(MSG_HASH_INIT, file->lockless ? "" : file->vfs);
  file->identity = msg_hash_bytes(locking, &inode, sizeof inode);
}

static int written_file(void *host, const char *preferred, msg_outbox_file *out, msg_err *err) {
  int first = -1, locked = 0;
  for (int i = 0; describe_file(host, i, out); i++) {
    if (!out->written || !out->path[0])
      continue;
    if (preferred && sqlite3_stricmp(schema_at(host, i), preferred) == 0)
      return MSG_OK;
    if (locked++ == 0)
      first = i;
  }
  /* BEGIN IMMEDIATE locks every file, and a write to one of our virtual tables may lock main. */
  for (int i = first; locked > 1 && describe_file(host, i, out); i++) {
    const char *schema = schema_at(host, i);
    bool changed = false;
    int code =
        out->written && out->path[0] ? msg_local_schema_changed(host, schema, &changed) : SQLITE_OK;
    if (code != SQLITE_OK)
      return msg_local_error(host, schema, msg_show(out->path).s, code, "outbox", err);
    if (changed)
      return MSG_OK;
  }
  return locked > 0 && describe_file(host, first, out) ? MSG_OK : MSG_NOTFOUND;
}

static bool has_changes(void *host) {
  enum { TEMP = 1 };
  bool changed = !schema_at(host, TEMP); /* Attached files may be hidden. */
  for (int i = 0; !changed && schema_at(host, i); i++) {
    const char *schema = schema_at(host, i);
    if (i != TEMP && sqlite3_txn_state(host, schema) == SQLITE_TXN_WRITE &&
        msg_local_schema_changed(host, schema, &changed) != SQLITE_OK)
      return true;
  }
  return changed;
}

/* Tells whether the schema, which has the path of `file`, is another file that replaced it. */
static bool is_successor(sqlite3 *host, const char *schema, const msg_outbox_file *file) {
  msg_outbox_file now = *file;
  int moved = 0; /* If the host's own file was moved away, the path says nothing about it. */
  identify(&now);
  if (now.identity == file->identity)
    return false;
  sqlite3_file_control(host, schema, SQLITE_FCNTL_HAS_MOVED, &moved);
  return !moved;
}

static const char *schema_of(sqlite3 *host, const msg_outbox_file *file) {
  msg_outbox_file found;
  for (int i = 0; host && describe_file(host, i, &found); i++)
    if (strcmp(found.path, file->path) == 0 && strcmp(found.vfs, file->vfs) == 0)
      return i > 0 && is_successor(host, schema_at(host, i), file) ? NULL : schema_at(host, i);
  return NULL;
}

static bool is_attached(void *host, const msg_outbox_file *file) {
  return schema_of(host, file) != NULL;
}

/* --- statements ---------------------------------------------------------------------------- */

static int fail(const msg_outbox_table *t, int code, msg_err *err) {
  if (code == SQLITE_ERROR && strstr(sqlite3_errmsg(t->db), "no such table"))
    return msg_err_set(err, MSG_NOTFOUND, "outbox: table msg_store_outbox does not exist");
  return msg_local_error(t->db, t->schema, msg_show(t->file->path).s, code, "outbox", err);
}

static int read_scope(msg_outbox_table *t, msg_outbox_scope *out, msg_err *err) {
  if (!t->has_scope) {
    msg_texts_clear(&t->aliases);
    int code = msg_local_destinations_read(t->db, t->schema, t->address, &t->scope, &t->aliases);
    if (code != SQLITE_OK)
      return fail(t, code, err);
    t->has_scope = true;
  }
  *out = t->scope;
  return MSG_OK;
}

static int compile(const msg_outbox_table *t, enum statement which, sqlite3_stmt **out) {
  const int aliases = REST[which].alias ? (int)t->aliases.n : 0;
  char *quoted = msg_schema_quote(t->schema);
  msg_str sql = MSG_STR_INIT;
  msg_str_append(&sql, SQL[which]);
  for (int i = 0; i < aliases; i++)
    msg_str_appendf(&sql, "%s%d", REST[which].alias, FIRST_ALIAS + i);
  if (REST[which].end)
    msg_str_append(&sql, REST[which].end);
  int code = quoted && !sql.nomem ? msg_schema_prepare(t->db, quoted, sql.s, 0, out) : SQLITE_NOMEM;
  if (code == SQLITE_OK && sqlite3_bind_parameter_count(*out) > 0)
    code = sqlite3_bind_text(*out, 1, t->address->name, -1, SQLITE_STATIC);
  for (int i = 0; code == SQLITE_OK && i < aliases; i++)
    code = sqlite3_bind_text(*out, FIRST_ALIAS + i, t->aliases.at[i], -1, SQLITE_STATIC);
  msg_str_clear(&sql);
  msg_free(quoted);
  /* The index is missing if an authorizer forbids it, or if an earlier release wrote the file. */
  if (code == SQLITE_ERROR && (which == OLDEST || which == NEWEST))
    return compile(t, which == OLDEST ? SCAN_OLDEST : SCAN_NEWEST, out);
  return code;
}

static int prepare(msg_outbox_table *t, enum statement which, sqlite3_stmt **out, msg_err *err) {
  int rc = REST[which].alias ? read_scope(t, &(msg_outbox_scope){0}, err) : MSG_OK;
  int code =
      rc != MSG_OK || t->statements[which] ? SQLITE_OK : compile(t, which, &t->statements[which]);
  *out = t->statements[which];
  return code == SQLITE_OK ? rc : fail(t, code, err);
}

static int run(msg_outbox_table *t, enum statement which, msg_err *err) {
  sqlite3_stmt *stmt;
  int rc = prepare(t, which, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  int code = sqlite3_step(stmt);
  while (code == SQLITE_ROW) /* PRAGMA count_changes makes a write return a row. */
    code = sqlite3_step(stmt);
  rc = code == SQLITE_DONE ? MSG_OK : fail(t, code, err);
  sqlite3_reset(stmt);
  return rc;
}

static int ignored(msg_err *err) {
  return msg_err_set(err, MSG_AUTH,
                     "outbox: the host's authorizer or a trigger ignores access to table "
                     "msg_store_outbox: allow the msg_store tables");
}

/* --- opening ------------------------------------------------------------------------------- */

static void disconnect(msg_outbox_table *t) {
  for (int i = 0; i < STATEMENTS; i++) {
    sqlite3_finalize(t->statements[i]);
    t->statements[i] = NULL;
  }
  if (t->own && t->db) {
    if (!sqlite3_get_autocommit(t->db))
      sqlite3_exec(t->db, "COMMIT", NULL, NULL, NULL);
    sqlite3_close_v2(t->db);
  }
  msg_texts_clear(&t->aliases);
  t->db = NULL;
  t->own = t->has_scope = false;
}

static void close_table(msg_outbox_table *t) {
  disconnect(t);
  msg_free(t);
}

static void use_host(msg_outbox_table *t, sqlite3 *host, const char *schema) {
  disconnect(t);
  t->db = host;
  t->schema = schema;
}

/* The connection is short-lived, because an idle one would keep the host from changing the journal
 * mode or locking the file. It is writable so that it can roll back a dead process's journal. */
static int use_own(msg_outbox_table *t, bool without_locks, msg_err *err) {
  msg_outbox_file now = *t->file;
  identify(&now);
  if (now.identity != t->file->identity)
    return msg_err_set(err, MSG_UNAVAILABLE, "outbox: %s was moved or replaced: open it again",
                       msg_show(now.path).s);
  disconnect(t);
  t->own = true;
  t->schema = "main";
  int code = msg_local_open_file(now.path, now.vfs, !now.read_only, without_locks, &t->db);
  if (code == SQLITE_OK)
    code = sqlite3_db_config(t->db, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, NULL);
  if (code == SQLITE_OK)
    code = sqlite3_exec(t->db, "PRAGMA secure_delete = ON; PRAGMA wal_autocheckpoint = 0; BEGIN",
                        NULL, NULL, NULL);
  return code == SQLITE_OK ? MSG_OK : fail(t, code, err);
}

static int lock_file(const msg_outbox_table *t, msg_err *err) {
  int code = sqlite3_exec(t->db, "ROLLBACK; BEGIN IMMEDIATE", NULL, NULL, NULL);
  return code == SQLITE_OK ? MSG_OK : fail(t, code, err);
}

/* Without its WAL file a database is complete, and opening it with locks would create that file. */
static bool uses_wal(const msg_outbox_table *t) {
  msg_file_id wal;
  sqlite3_file *file = NULL;
  unsigned char version = 0;
  sqlite3_file_control(t->db, t->schema, SQLITE_FCNTL_FILE_POINTER, (void *)&file);
  return file && file->pMethods &&
         file->pMethods->xRead(file, &version, 1, WRITE_VERSION_OFFSET) == SQLITE_OK &&
         version == 2 &&
         msg_file_identify(sqlite3_filename_wal(sqlite3_db_filename(t->db, t->schema)), &wal);
}

static int use_own_to_peek(msg_outbox_table *t, msg_err *err) {
  int rc = use_own(t, true, err);
  return rc == MSG_OK && uses_wal(t) ? use_own(t, false, err) : rc;
}

/* A statement on a missing table would write to the host's error log, at every poll. */
static int find_table(const msg_outbox_table *t, msg_err *err) {
  int code = sqlite3_table_column_metadata(t->db, t->schema, "msg_store_outbox", NULL, NULL, NULL,
                                           NULL, NULL, NULL);
  return code == SQLITE_OK ? MSG_OK : fail(t, code, err);
}

static int try_open(msg_outbox_table *t, sqlite3 *host, enum msg_outbox_access access,
                    msg_err *err) {
  const char *schema = schema_of(host, t->file);
  use_host(t, host, schema);
  bool host_only = schema ? msg_local_refusal(host, schema, false) != NULL
                          : t->file->lockless || *t->file->host_only;
  if (schema)
    *t->file->host_only = host_only;
  if (host && access == MSG_OUTBOX_WRITE) {
    if (!schema)
      return msg_err_set(err, MSG_UNAVAILABLE, "outbox: %s is no longer attached",
                         msg_show(t->file->path).s);
    int rc = run(t, LOCK, err);
    if (rc == MSG_NOTFOUND && (rc = run(t, CREATE, err)) == MSG_OK)
      rc = run(t, LOCK, err);
    /* Earlier versions created the table without the index, which only saves time. */
    if (rc == MSG_OK && (rc = run(t, INDEX, err)) == MSG_AUTH)
      rc = MSG_OK;
    return rc == MSG_NOTFOUND ? ignored(err) : rc;
  }
  if (schema && (host_only || sqlite3_txn_state(host, schema) == SQLITE_TXN_WRITE))
    return run(t, PROBE, err);
  if (host_only)
    return msg_err_set(err, MSG_UNSUPPORTED, "outbox: %s allows no second connection",
                       msg_show(t->file->path).s);

  int rc = access == MSG_OUTBOX_PEEK ? use_own_to_peek(t, err) : use_own(t, false, err);
  if (rc == MSG_OK && access == MSG_OUTBOX_LOCK)
    return lock_file(t, err);
  if (rc == MSG_OK)
    rc = find_table(t, err);
  if (rc == MSG_OK)
    rc = run(t, access == MSG_OUTBOX_WRITE ? LOCK : PROBE, err);
  if (rc == MSG_CORRUPT && access == MSG_OUTBOX_READ && schema && sqlite3_get_autocommit(host) &&
      sqlite3_txn_state(host, schema) == SQLITE_TXN_NONE) {
    use_host(t, host, schema); /* Only the host has the key of an encrypted file. */
    rc = run(t, PROBE, err);
  }
  return rc;
}

static int open_table(void *host, const msg_outbox_file *file, const msg_address *address,
                      enum msg_outbox_access access, int64_t busy_ms, msg_outbox_table **out,
                      msg_err *err) {
  msg_outbox_table *t = msg_zalloc(sizeof *t);
  if (!t)
    return msg_err_nomem(err);
  t->file = file;
  t->address = address;
  msg_patience backoff = msg_patience_of(busy_ms);
  int rc = try_open(t, host, access, err);
  while (rc == MSG_BUSY && sqlite3_txn_state(t->db, t->schema) == SQLITE_TXN_NONE &&
         msg_patience_wait(&backoff, false, "outbox", err) == MSG_OK)
    rc = try_open(t, host, access, err);
  if (rc == MSG_OK)
    *out = t;
  else
    close_table(t);
  return rc;
}

/* --- recorded destinations ----------------------------------------------------------------- */

static int record(msg_outbox_table *t, msg_err *err) {
  msg_outbox_scope scope = {0};
  int rc = read_scope(t, &scope, err);
  if (rc != MSG_OK || scope.is_recorded)
    return rc;
  int code = msg_local_destinations_record(t->db, t->schema, t->address);
  return code == SQLITE_OK || code == SQLITE_AUTH ? MSG_OK : fail(t, code, err);
}

static bool has_record(const msg_outbox_table *t) {
  msg_outbox_scope scope;
  return msg_local_destinations_read(t->db, t->schema, t->address, &scope, NULL) == SQLITE_OK &&
         scope.is_recorded;
}

/* The host's busy timeout could hold up an open for long, so a second connection writes. It does so
 * only where the host itself may. */
static bool record_beside(msg_outbox_table *t, sqlite3 *host, const char *schema) {
  enum { BUSY_MS = 20 };
  if (use_own_to_peek(t, NULL) == MSG_OK && has_record(t))
    return true;
  if (sqlite3_txn_state(host, schema) != SQLITE_TXN_NONE || msg_local_is_query_only(host, false) ||
      use_own(t, false, NULL) != MSG_OK)
    return false;
  /* If the host has not opened the WAL, nobody else would remove it. */
  sqlite3_db_config(t->db, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 0, NULL);
  sqlite3_busy_timeout(t->db, BUSY_MS);
  return lock_file(t, NULL) == MSG_OK && msg_local_destinations_allowed(host, schema) &&
         msg_local_destinations_record(t->db, t->schema, t->address) == SQLITE_OK &&
         sqlite3_exec(t->db, "COMMIT", NULL, NULL, NULL) == SQLITE_OK;
}

static bool try_record(void *host, const msg_outbox_file *file, const msg_address *address) {
  const char *schema = schema_of(host, file);
  msg_outbox_table t = {.db = host, .schema = schema, .file = file, .address = address};
  if (!schema || file->read_only)
    return false;
  if (msg_local_refusal(host, schema, false))
    return sqlite3_get_autocommit(host) && sqlite3_txn_state(host, schema) == SQLITE_TXN_NONE &&
           (has_record(&t) || msg_local_destinations_record(host, schema, address) == SQLITE_OK);
  const bool is_recorded = record_beside(&t, host, schema);
  if (t.own && t.db && !sqlite3_get_autocommit(t.db))
    sqlite3_exec(t.db, "ROLLBACK", NULL, NULL, NULL);
  disconnect(&t);
  return is_recorded;
}

/* A peek can fail during a commit, and only the host can read an encrypted file. */
int msg_local_outbox_recall(sqlite3 *host, const char *name, msg_local_memory *out, msg_err *err) {
  msg_outbox_file file;
  msg_outbox_table t = {.file = &file};
  *out = (msg_local_memory){0};
  if (!describe_file(host, 0, &file) || !file.path[0])
    return MSG_OK;
  identify(&file);
  int code = SQLITE_ERROR;
  if (sqlite3_txn_state(host, "main") == SQLITE_TXN_NONE &&
      !msg_local_refusal(host, "main", false) && use_own_to_peek(&t, NULL) == MSG_OK)
    code = msg_local_destinations_recall(t.db, t.schema, name, out);
  use_host(&t, host, "main");
  if (code != SQLITE_OK)
    code = msg_local_destinations_recall(host, t.schema, name, out);
  return code == SQLITE_OK ? MSG_OK : fail(&t, code, err);
}

/* --- rows ---------------------------------------------------------------------------------- */

static int scan(msg_outbox_table *t, bool newest_first, msg_outbox_row_fn fn, void *arg,
                msg_err *err) {
  sqlite3_stmt *stmt;
  int code = SQLITE_DONE;
  int rc = prepare(t, newest_first ? NEWEST : OLDEST, &stmt, err);
  while (rc == MSG_OK && (code = sqlite3_step(stmt)) == SQLITE_ROW) {
    msg_outbox_row row = {.seq = sqlite3_column_int64(stmt, 0),
                          .batch = sqlite3_column_int64(stmt, 2),
                          .created_ms = sqlite3_column_int64(stmt, 3)};
    const void *writer = sqlite3_column_blob(stmt, 1);
    if (writer && sqlite3_column_bytes(stmt, 1) == sizeof row.writer) {
      memcpy(&row.writer, writer, sizeof row.writer);
      rc = fn(arg, &row);
    } else {
      rc = msg_err_set(err, MSG_CORRUPT,
                       "outbox: row %lld of msg_store_outbox has no valid writer: delete the row",
                       (long long)row.seq);
    }
  }
  if (rc == MSG_OK && code != SQLITE_DONE)
    rc = fail(t, code, err);
  sqlite3_reset(stmt);
  sqlite3_reset(t->statements[BODY]);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int read_body(msg_outbox_table *t, msg_outbox_row *row, msg_err *err) {
  sqlite3_stmt *stmt;
  int rc = prepare(t, BODY, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_reset(stmt);
  sqlite3_bind_int64(stmt, 2, row->seq);
  int code = sqlite3_step(stmt);
  if (code != SQLITE_ROW)
    return code == SQLITE_DONE ? ignored(err) : fail(t, code, err);
  if (sqlite3_column_type(stmt, 0) == SQLITE_NULL)
    return ignored(err);
  row->body = sqlite3_column_blob(stmt, 0);
  row->size = (size_t)sqlite3_column_bytes(stmt, 0);
  return row->body || row->size == 0 ? MSG_OK : msg_err_nomem(err);
}

static int insert(msg_outbox_table *t, msg_outbox_row *row, msg_err *err) {
  sqlite3_stmt *stmt;
  int rc = prepare(t, INSERT, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_bind_blob(stmt, 2, &row->writer, sizeof row->writer, SQLITE_STATIC);
  sqlite3_bind_int64(stmt, 3, row->batch);
  sqlite3_bind_int64(stmt, 4, row->created_ms);
  int code = sqlite3_bind_blob64(stmt, 5, row->body, row->size, SQLITE_STATIC);
  if (code != SQLITE_OK)
    return fail(t, code, err);
  sqlite3_int64 host_rowid = sqlite3_last_insert_rowid(t->db);
  sqlite3_set_last_insert_rowid(t->db, 0);
  rc = run(t, INSERT, err);
  row->seq = sqlite3_last_insert_rowid(t->db);
  sqlite3_set_last_insert_rowid(t->db, host_rowid);
  return rc == MSG_OK && row->seq == 0 ? ignored(err) : rc;
}

static int remove_row(msg_outbox_table *t, int64_t seq, int64_t batch, msg_err *err) {
  sqlite3_stmt *stmt;
  int rc = prepare(t, REMOVE, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_bind_int64(stmt, 2, seq);
  sqlite3_bind_int64(stmt, 3, batch);
  return run(t, REMOVE, err);
}

static bool changed_rows(void *host) {
  return sqlite3_changes64(host) > 0;
}

static int reset_changes(msg_outbox_table *t, msg_err *err) {
  return run(t, LOCK, err);
}

static int commit_syncs(msg_outbox_table *t, bool *out, msg_err *err) {
  int code = msg_local_schema_syncs(t->db, t->schema, out);
  return code == SQLITE_OK ? MSG_OK : fail(t, code, err);
}

const msg_outbox_ops msg_local_outbox_ops = {
    .file = describe_file,
    .written_file = written_file,
    .has_changes = has_changes,
    .is_attached = is_attached,
    .identify = identify,
    .open = open_table,
    .close = close_table,
    .scope = read_scope,
    .record = record,
    .try_record = try_record,
    .scan = scan,
    .read_body = read_body,
    .insert = insert,
    .remove = remove_row,
    .changed_rows = changed_rows,
    .reset_changes = reset_changes,
    .commit_syncs = commit_syncs,
    .sync = msg_local_outbox_sync,
};
