#include "store/local/admin/records.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/local/db/reading.h"

/* Names are blobs of UTF-8, so that they sort alike in every database encoding. */
const char msg_local_records_sql[] =
    "CREATE TABLE IF NOT EXISTS @.msg_store_record(queue TEXT NOT NULL, kind TEXT NOT NULL,"
    " name BLOB NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL,"
    " PRIMARY KEY(queue, kind, name)) WITHOUT ROWID";
static const char SQL_EXISTS[] = "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_record'";

/* All statements share their parameters: ?1 is the queue, ?2 the kind, ?3 the name or the start of
 * a range, ?4 its end, ?5 the expected version or the records to skip, ?6 the new version and ?7
 * the body. */
#define ONE    " WHERE queue = ?1 AND kind = ?2 AND name = ?3"
#define RANGE  " WHERE queue = ?1 AND kind = ?2 AND name >= ?3 AND name < ?4"
#define SELECT "SELECT name, version, body FROM @.msg_store_record"
static const char SQL_GET[] = SELECT ONE;
static const char SQL_ASCENDING[] = SELECT RANGE " ORDER BY name LIMIT -1 OFFSET ?5";
static const char SQL_DESCENDING[] = SELECT RANGE " ORDER BY name DESC LIMIT -1 OFFSET ?5";
static const char SQL_INSERT[] =
    "INSERT INTO @.msg_store_record(queue, kind, name, version, body) VALUES(?1, ?2, ?3, ?6, ?7)"
    " ON CONFLICT DO UPDATE SET version = ?6, body = ?7 WHERE ?5 < 0";
static const char SQL_UPDATE[] =
    "UPDATE @.msg_store_record SET version = ?6, body = ?7" ONE " AND version = ?5";
static const char SQL_REMOVE[] = "DELETE FROM @.msg_store_record" ONE " AND ?5 IN (version, -1)";
static const char SQL_REMOVE_RANGE[] = "DELETE FROM @.msg_store_record" RANGE;

typedef struct request {
  const char *sql;
  msg_record_range range; /* For a single record, `from` is its name. */
  int64_t expected, version;
  const char *body;
  msg_record_fn fn;
  void *arg;
  bool changed;
} request;

/* The query scans the application's whole schema, so the parsed schema is asked first. */
static int table_exists(msg_local_session *s, bool *exists, msg_err *err) {
  int rc = msg_local_has_table(s, "msg_store_record", exists, err);
  return rc != MSG_OK || *exists ? rc : msg_local_has_row(s, SQL_EXISTS, exists, err);
}

/* The caller returns *stmt with msg_local_done, also after a failure. */
static int prepare(msg_local_session *s, const request *r, sqlite3_stmt **stmt, msg_err *err) {
  const char *from = r->range.from ? r->range.from : "";
  const char *to = r->range.to ? r->range.to : "\xff"; /* UTF-8 never contains this byte. */
  int rc = msg_local_bound(s, r->sql, stmt, err, "tt", s->queue, r->range.kind);
  if (rc != MSG_OK)
    return rc;
  int parameters = sqlite3_bind_parameter_count(*stmt);
  int bound = sqlite3_bind_blob64(*stmt, 3, from, strlen(from), SQLITE_STATIC);
  if (bound == SQLITE_OK && parameters >= 4)
    bound = sqlite3_bind_blob64(*stmt, 4, to, strlen(to), SQLITE_STATIC);
  if (bound == SQLITE_OK && parameters >= 5)
    bound = sqlite3_bind_int64(*stmt, 5, r->fn ? (int64_t)r->range.skip : r->expected);
  if (bound == SQLITE_OK && r->body)
    bound = sqlite3_bind_int64(*stmt, 6, r->version);
  if (bound == SQLITE_OK && r->body)
    bound = msg_local_bind_text(*stmt, 7, r->body);
  return bound == SQLITE_OK ? MSG_OK : msg_local_fail(s, bound, s->what, err);
}

static int read_records(msg_local_session *s, void *arg, msg_err *err) {
  const request *r = arg;
  sqlite3_stmt *stmt = NULL;
  bool exists = false, row = false;
  int rc = table_exists(s, &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = prepare(s, r, &stmt, err);
  for (size_t n = 0; rc == MSG_OK && (!r->range.limit || n < r->range.limit); n++) {
    rc = msg_local_step(s, stmt, &row, err);
    if (rc != MSG_OK || !row)
      break;
    size_t size = (size_t)sqlite3_column_bytes(stmt, 0);
    char *name = msg_strndup(size ? sqlite3_column_blob(stmt, 0) : "", size);
    msg_named_record record = {r->range.kind, name, (const char *)sqlite3_column_text(stmt, 2),
                               sqlite3_column_int64(stmt, 1)};
    rc = name && record.body ? r->fn(r->arg, &record, err) : msg_err_nomem(err);
    msg_free(name);
  }
  msg_local_done(s, stmt);
  return rc;
}

static int write_records(msg_local_session *s, void *arg, msg_err *err) {
  request *r = arg;
  sqlite3_stmt *stmt = NULL;
  bool exists = false, row = false;
  int rc = table_exists(s, &exists, err);
  if (rc != MSG_OK || (!exists && r->sql != SQL_INSERT))
    return rc;
  if (!exists)
    rc = msg_local_create_table(s, "msg_store_record", msg_local_records_sql, err);
  if (rc == MSG_OK)
    rc = prepare(s, r, &stmt, err);
  if (rc == MSG_OK)
    rc = msg_local_step(s, stmt, &row, err);
  r->changed = rc == MSG_OK && sqlite3_changes(s->db) > 0;
  msg_local_done(s, stmt);
  return rc;
}

static int write_one(msg_session *base, request *r, msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  int rc = r->expected == MSG_RECORD_ANY_QUIETLY
               ? msg_local_quiet_write(s, r->range.kind, true, write_records, r, err)
               : msg_local_write(s, r->range.kind, true, write_records, r, err);
  return rc == MSG_OK && !r->changed ? msg_record_conflict(r->range.kind, r->range.from, err) : rc;
}

int msg_local_record_get(msg_session *base, const char *kind, const char *name, char **body,
                         int64_t *version, msg_err *err) {
  msg_record_body f = {NULL, MSG_RECORD_ABSENT};
  request r = {.sql = SQL_GET,
               .range = {.kind = kind, .from = name, .limit = 1},
               .fn = msg_record_copy_body,
               .arg = &f};
  int rc = msg_local_read((msg_local_session *)base, kind, read_records, &r, err);
  if (rc == MSG_OK) {
    *body = f.body;
    *version = f.version;
  }
  return rc;
}

int msg_local_record_list(msg_session *base, const msg_record_range *range, msg_record_fn fn,
                          void *arg, msg_err *err) {
  request r = {.sql = range->descending ? SQL_DESCENDING : SQL_ASCENDING,
               .range = *range,
               .fn = fn,
               .arg = arg};
  return msg_local_read((msg_local_session *)base, range->kind, read_records, &r, err);
}

int msg_local_record_put(msg_session *base, msg_named_record *record, msg_err *err) {
  request r = {.sql = record->version > 0 ? SQL_UPDATE : SQL_INSERT,
               .range = {.kind = record->kind, .from = record->name},
               .expected = record->version,
               .version = msg_record_new_version(),
               .body = record->body};
  int rc = write_one(base, &r, err);
  if (rc == MSG_OK)
    record->version = r.version;
  return rc;
}

int msg_local_record_remove(msg_session *base, const char *kind, const char *name, int64_t version,
                            msg_err *err) {
  request r = {.sql = SQL_REMOVE, .range = {.kind = kind, .from = name}, .expected = version};
  return write_one(base, &r, err);
}

int msg_local_record_remove_range(msg_session *base, const msg_record_range *range, msg_err *err) {
  request r = {.sql = SQL_REMOVE_RANGE, .range = *range};
  return msg_local_write((msg_local_session *)base, range->kind, true, write_records, &r, err);
}

int64_t msg_local_record_now_ms(msg_session *base) {
  (void)base;
  return msg_clock_now_ms();
}
