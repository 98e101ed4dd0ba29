/* msg_file_fault tells a worker whether an error would fail every other job too.
 *
 * An error names neither its connection nor its file, so this function checks the files that the
 * worker needs. In doubt, the fault is the job's. */
#include "base/file.h"
#include "ext/connection/state.h"
#include "ext/functions/functions.h"

/* A file that can grow by less than this counts as full. A WAL file alone usually needs as much. */
enum { LEAST_ROOM_BYTES = 4 << 20 };

/* Runs a statement in which `format` has one place for the schema. Returns SQLite's primary result
 * code. `out` gets the first value as a number, where the text "ok" counts as 1. */
static int ask(sqlite3 *db, const char *format, const char *schema, int64_t *out) {
  char *sql = sqlite3_mprintf(format, schema);
  sqlite3_stmt *stmt = NULL;
  int code = sql ? sqlite3_prepare_v2(db, sql, -1, &stmt, NULL) : SQLITE_NOMEM;
  if (code == SQLITE_OK && (code = sqlite3_step(stmt)) == SQLITE_ROW) {
    *out = sqlite3_column_int64(stmt, 0);
    *out += sqlite3_stricmp((const char *)sqlite3_column_text(stmt, 0), "ok") == 0;
  }
  sqlite3_finalize(stmt);
  sqlite3_free(sql);
  return code & 0xFF;
}

static bool means_damage(int code) {
  return code == SQLITE_CORRUPT || code == SQLITE_NOTADB || code == SQLITE_IOERR;
}

static bool is_disk_full(sqlite3 *db, const char *schema) {
  const char *path = sqlite3_db_filename(db, schema);
  return path && *path && msg_file_free_bytes(path) < LEAST_ROOM_BYTES;
}

static bool is_full(sqlite3 *db, const char *schema) {
  if (is_disk_full(db, schema))
    return true;
  int64_t most = 0, used = 0, unused = 0, size = 0;
  return ask(db, "PRAGMA \"%w\".max_page_count", schema, &most) == SQLITE_ROW &&
         ask(db, "PRAGMA \"%w\".page_count", schema, &used) == SQLITE_ROW &&
         ask(db, "PRAGMA \"%w\".freelist_count", schema, &unused) == SQLITE_ROW &&
         ask(db, "PRAGMA \"%w\".page_size", schema, &size) == SQLITE_ROW &&
         (most - used + unused) * size < LEAST_ROOM_BYTES;
}

static bool is_damaged(sqlite3 *db, const char *schema) {
  int64_t is_whole = 0;
  int code = ask(db, "PRAGMA \"%w\".quick_check(1)", schema, &is_whole);
  return code == SQLITE_ROW ? !is_whole : means_damage(code);
}

/* This statement takes the write lock, and writes nothing. */
static bool is_read_only(sqlite3 *db) {
  int64_t unused;
  int code = ask(db, "INSERT INTO \"%w\".msg_acks(id) SELECT NULL WHERE 0", "main", &unused);
  return code == SQLITE_READONLY || means_damage(code);
}

static bool confirms(sqlite3 *db, const char *schema, int code) {
  return ((code == SQLITE_FULL || code == SQLITE_IOERR) && is_full(db, schema)) ||
         (means_damage(code) && is_damaged(db, schema));
}

int msg_run_file_fault(msg_invocation *in, msg_err *err) {
  int64_t extended = 0;
  int rc = msg_in_int(in, 0, "result_code", 0, INT32_MAX, &extended, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3 *db = in->c->db;
  const char *queue = in->c->current ? in->c->current->schema : NULL;
  /* The damage of a virtual table, such as one of FTS5, concerns only that table. */
  int code = extended == SQLITE_CORRUPT_VTAB ? SQLITE_OK : (int)(extended & 0xFF);
  bool is_attached = queue && sqlite3_stricmp(queue, "main") != 0;
  sqlite3_result_int(in->ctx, (code == SQLITE_READONLY && is_read_only(db)) ||
                                  confirms(db, "main", code) ||
                                  (is_attached && confirms(db, queue, code)));
  return MSG_OK;
}

int msg_run_disk_full(msg_invocation *in, msg_err *err) {
  (void)err;
  sqlite3 *db = in->c->db;
  const char *queue = in->c->current ? in->c->current->schema : NULL;
  sqlite3_result_int(in->ctx, is_disk_full(db, "main") || (queue && is_disk_full(db, queue)));
  return MSG_OK;
}
