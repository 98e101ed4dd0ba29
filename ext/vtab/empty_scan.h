/* empty_scan.h - the methods for reading a virtual table that has no rows. */
#ifndef MSG_EXT_EMPTY_SCAN_H
#define MSG_EXT_EMPTY_SCAN_H

#include "base/mem.h"
#include "ext/host/sqlite.h"

static inline int msg_empty_best_index(sqlite3_vtab *vtab, sqlite3_index_info *info) {
  (void)vtab;
  info->estimatedCost = 1;
  info->estimatedRows = 1;
  return SQLITE_OK;
}

static inline int msg_empty_open(sqlite3_vtab *vtab, sqlite3_vtab_cursor **out) {
  (void)vtab;
  *out = msg_zalloc(sizeof **out);
  return *out ? SQLITE_OK : SQLITE_NOMEM;
}

static inline int msg_empty_close(sqlite3_vtab_cursor *cursor) {
  msg_free(cursor);
  return SQLITE_OK;
}

static inline int msg_empty_filter(sqlite3_vtab_cursor *cursor, int num, const char *str, int argc,
                                   sqlite3_value **argv) {
  (void)cursor, (void)num, (void)str, (void)argc, (void)argv;
  return SQLITE_OK;
}

static inline int msg_empty_next(sqlite3_vtab_cursor *cursor) {
  (void)cursor;
  return SQLITE_OK;
}

static inline int msg_empty_eof(sqlite3_vtab_cursor *cursor) {
  (void)cursor;
  return 1;
}

static inline int msg_empty_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int i) {
  (void)cursor, (void)ctx, (void)i;
  return SQLITE_OK;
}

static inline int msg_empty_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  (void)cursor;
  *out = 0;
  return SQLITE_OK;
}

#define MSG_EMPTY_SCAN                                                                             \
  .xBestIndex = msg_empty_best_index, .xOpen = msg_empty_open, .xClose = msg_empty_close,          \
  .xFilter = msg_empty_filter, .xNext = msg_empty_next, .xEof = msg_empty_eof,                     \
  .xColumn = msg_empty_column, .xRowid = msg_empty_rowid

#endif
