#include "ext/connection/wal.h"

enum { REGION_BYTES = 32768, FORMAT = 3007000, FRAME_HEADER_BYTES = 24 };
enum { VERSIONS_OFFSET = 18, WAL_VERSION = 2 }; /* See https://sqlite.org/fileformat.html. */

/* See "The WAL-Index Header" in https://sqlite.org/walformat.html. */
typedef struct header {
  uint32_t format, unused, change;
  uint16_t flags, page_bytes; /* A page size of 65,536 is stored as 1. */
  uint32_t frames, others[19], copied_frames;
} header;

bool msg_wal_read_index(sqlite3 *db, const char *schema, msg_wal_index *out) {
  sqlite3_file *file = NULL;
  volatile void *region = NULL;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_FILE_POINTER, (void *)&file);
  if (!file || !file->pMethods || file->pMethods->iVersion < 2 || !file->pMethods->xShmMap ||
      file->pMethods->xShmMap(file, 0, REGION_BYTES, 0, &region) != SQLITE_OK || !region)
    return false;
  const volatile header *h = region;
  if (h->format != FORMAT)
    return false;
  int64_t frames = h->frames, page_bytes = h->page_bytes == 1 ? 65536 : h->page_bytes;
  out->last_commit = h->change;
  out->needed_bytes = h->copied_frames < frames ? frames * (page_bytes + FRAME_HEADER_BYTES) : 0;
  return true;
}

bool msg_wal_is_enabled(sqlite3 *db, const char *schema) {
  sqlite3_file *file = NULL;
  unsigned char versions[2];
  sqlite3_file_control(db, schema, SQLITE_FCNTL_FILE_POINTER, (void *)&file);
  return file && file->pMethods &&
         file->pMethods->xRead(file, versions, sizeof versions, VERSIONS_OFFSET) == SQLITE_OK &&
         versions[0] == WAL_VERSION && versions[1] == WAL_VERSION;
}

/* Writing a rollback journal takes a stronger lock, and so does the exclusive locking mode. */
bool msg_wal_is_shared(sqlite3 *db, const char *schema) {
  sqlite3_file *journal = NULL;
  int lock = SQLITE_LOCK_NONE;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_JOURNAL_POINTER, (void *)&journal);
  if (journal && journal->pMethods)
    sqlite3_file_control(db, schema, SQLITE_FCNTL_LOCKSTATE, &lock);
  return lock == SQLITE_LOCK_SHARED;
}

int64_t msg_wal_file_bytes(sqlite3 *db, const char *schema) {
  sqlite3_file *file = NULL;
  sqlite3_int64 bytes = 0;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_JOURNAL_POINTER, (void *)&file);
  return file && file->pMethods && file->pMethods->xFileSize(file, &bytes) == SQLITE_OK ? bytes : 0;
}
